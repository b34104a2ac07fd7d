// Asks for a token when the service refuses a request. A new token reloads the page, so that nothing stays which only
// the old one was allowed to see.

/** `false` if the token has a prefix, so that an empty list says nothing about other names. */
let seesAllNames = true;

session.signal.addEventListener("abort", () => {
  $("confirm").close();
  for (const id of ["main", "store", "troubled", "permissions", "forget"]) $(id).hidden = true;
  setText("state", "The service needs a token");
  $("state").classList.remove("live");
  $("login").hidden = false;
  setText("refused", sessionStorage.getItem("token") ? session.signal.reason.message : "");
  $("token").focus();
});

$("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", $("token").value.trim());
  location.reload();
});

$("forget").addEventListener("click", () => {
  sessionStorage.removeItem("token");
  location.reload();
});

/** Says what the token does not allow, before somebody tries it. The service refuses these two requests with the reason. */
async function showPermissions() {
  if (!sessionStorage.getItem("token")) return;
  $("forget").hidden = false;
  const refusal = (method, path) => ask(path, { method }).then(() => "", ({ status, message }) => (status === 403 ? message : ""));
  const [toWrite, toSeeAll] = await Promise.all([refusal("OPTIONS", "v1/locks"), refusal("GET", "v1/locks/-")]);
  setText("permissions", [toWrite, toSeeAll].filter(Boolean).join(". "));
  $("permissions").hidden = !toWrite && !toSeeAll;
  document.body.classList.toggle("reader", toWrite !== "");
  seesAllNames = !toSeeAll;
}
