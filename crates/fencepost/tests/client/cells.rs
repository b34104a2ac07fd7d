//! The limit of a cell's value.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use fencepost::{
    ErrorKind,
    cell::{Edit, MAX_CELL_BYTES},
};
use serde::{Deserialize, Serialize, Serializer};

use crate::open;

#[tokio::test]
async fn a_cell_takes_a_value_up_to_its_limit() {
    let cell = open("longest-value").await.cell::<String>("text").unwrap();
    let with_quotes = |bytes: usize| Edit::Write("x".repeat(bytes - 2));
    cell.update(|_| with_quotes(MAX_CELL_BYTES)).await.unwrap().into_result().unwrap();
    assert_eq!(cell.update(|_| with_quotes(MAX_CELL_BYTES + 1)).await.unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[tokio::test]
async fn a_value_is_refused_as_soon_as_it_has_passed_the_limit_of_a_cell() {
    static WRITTEN: AtomicUsize = AtomicUsize::new(0);

    #[derive(Clone, Debug, Deserialize)]
    struct Long;

    impl Serialize for Long {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq((0..4 * MAX_CELL_BYTES).map(|_| WRITTEN.fetch_add(1, Relaxed)))
        }
    }

    let locks = open("long-value").await;
    let error = locks.cell("long").unwrap().update(|_| Edit::Write(Long)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains(&MAX_CELL_BYTES.to_string()), "{error}");
    assert!(WRITTEN.load(Relaxed) < MAX_CELL_BYTES);
}
