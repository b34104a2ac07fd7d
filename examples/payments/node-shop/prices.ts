/** Stands in for your price list. The amounts are in cents. */
export const PRICES = new Map([
  ["tea", 450],
  ["coffee", 380],
  ["cake", 725],
]);
