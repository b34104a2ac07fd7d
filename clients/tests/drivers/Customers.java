import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.persistence.CascadeType;
import javax.persistence.Embeddable;
import javax.persistence.Embedded;
import javax.persistence.Entity;
import javax.persistence.GeneratedValue;
import javax.persistence.GenerationType;
import javax.persistence.Id;
import javax.persistence.JoinColumn;
import javax.persistence.ManyToOne;
import javax.persistence.MapKey;
import javax.persistence.OneToMany;
import javax.persistence.OneToOne;
import javax.persistence.PostPersist;
import javax.persistence.PostRemove;
import javax.persistence.PostUpdate;
import javax.persistence.PrePersist;
import javax.persistence.PreUpdate;
import javax.persistence.Version;

/** Entities with the relations and callbacks that the guides of JPA show, and their tables. */
final class Customers {
    static final List<Class<?>> CLASSES = List.of(Customer.class, Wallet.class, Purchase.class, Card.class);
    /** What the entities' callbacks have heard. */
    static final List<String> HEARD = new ArrayList<>();

    @Entity(name = "customers")
    public static class Customer {
        @Id long id;
        @Version int version;
        String status;
        @OneToMany(mappedBy = "customer", cascade = CascadeType.ALL, orphanRemoval = true)
        List<Purchase> purchases = new ArrayList<>();
        @OneToMany(cascade = CascadeType.ALL) @JoinColumn(name = "holder_id") Set<Card> cards = new HashSet<>();
        @OneToMany(cascade = CascadeType.ALL) @JoinColumn(name = "giver_id") @MapKey(name = "label")
        Map<String, Card> gifts = new HashMap<>();
        @OneToOne(cascade = CascadeType.ALL) @JoinColumn(name = "favourite_id") Card favourite;
        @Embedded Wallet wallet;

        Purchase buy(String item) {
            Purchase purchase = new Purchase();
            purchase.item = item;
            purchase.customer = this;
            purchases.add(purchase);
            return purchase;
        }

        @PreUpdate
        void beforeUpdate() {
            HEARD.add("updating " + status);
        }

        @PostUpdate
        void afterUpdate() {
            HEARD.add("updated " + status);
        }
    }

    @Embeddable
    public static class Wallet {
        String currency;
        @OneToOne(cascade = CascadeType.ALL) @JoinColumn(name = "spare_id") Card spare;
    }

    @Entity(name = "purchases")
    public static class Purchase {
        @Id @GeneratedValue(strategy = GenerationType.IDENTITY) Long id;
        String item;
        @ManyToOne @JoinColumn(name = "customer_id") Customer customer;

        @PrePersist
        void beforeInsert() {
            HEARD.add("inserting " + item);
        }

        @PostPersist
        void afterInsert() {
            HEARD.add("inserted " + item);
        }

        @PostRemove
        void afterDelete() {
            HEARD.add("deleted " + item);
        }
    }

    @Entity(name = "cards")
    public static class Card {
        @Id @GeneratedValue(strategy = GenerationType.IDENTITY) Long id;
        String label;
    }

    private Customers() {}

    static void createTables() {
        Shop.send("CREATE TABLE customers (id bigint PRIMARY KEY, version int, status text, currency text, "
                + "favourite_id bigint, spare_id bigint); "
                + "CREATE TABLE purchases (id bigserial PRIMARY KEY, item text, customer_id bigint); "
                + "CREATE TABLE cards (id bigserial PRIMARY KEY, label text, holder_id bigint, giver_id bigint)");
    }

    /** Leaves only the customer 1, who has bought a pen. */
    static void reset() {
        HEARD.clear();
        Shop.send("TRUNCATE customers, purchases, cards RESTART IDENTITY; "
                + "INSERT INTO customers VALUES (1, 1, 'new', 'EUR'); "
                + "INSERT INTO purchases (item, customer_id) VALUES ('pen', 1)");
    }

    /** Returns the committed status, items and cards. */
    static String rows() {
        return Shop.send("SELECT concat_ws(' ', status, favourite_id, spare_id, "
                + "(SELECT string_agg(item, ' ' ORDER BY id) FROM purchases), "
                + "(SELECT string_agg(label, ' ' ORDER BY id) FROM cards)) FROM customers");
    }

    static Card card(String label) {
        Card card = new Card();
        card.label = label;
        return card;
    }
}
