// Reads JSON lines of file contents and prints the result of verify.js for each, or null.

import { createInterface } from "node:readline";

globalThis.crypto ??= (await import("node:crypto")).webcrypto; // Node.js 18
await import(process.argv[2]); // verify.js, or a module beside it that adds a kind of statement
const { InvalidProof, Newer, Unconfirmed, verify } = await import(process.argv[2].replace(/[^/]+$/, "verify.js"));

for await (const line of createInterface({ input: process.stdin })) {
  const { proof, genesis, voters } = JSON.parse(line);
  const shown = await verify(proof, genesis, voters).catch((error) => {
    if (error instanceof Unconfirmed) return "unconfirmed";
    if (error instanceof Newer) return "newer";
    if (!(error instanceof InvalidProof)) throw error;
    return null;
  });
  console.log(JSON.stringify(shown));
}
