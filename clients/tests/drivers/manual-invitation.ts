// scripts/testing/test-clients appends the example of `once` from docs/languages/node.md. The program prints the outcome
// of each call.

import { Fencepost } from "fencepost";

export const locks = await Fencepost.open("memory:invitations");

let mails = 0;

export async function sendInvitation(address: string, options: { idempotencyKey: string }): Promise<string> {
  return `mail ${++mails} to ${address} for ${options.idempotencyKey}`;
}

for (const call of process.argv.slice(2)) {
  const [account = "", requestId = "", address = ""] = call.split(" ");
  // The example declares this function.
  console.log(await invite(account, requestId, address).catch((error) => error.httpStatus));
}
