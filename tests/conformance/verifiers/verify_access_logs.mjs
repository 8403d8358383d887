// Reads lines of JSON, and prints the result of access-log.js or vrf.js for each, or null.

import { createInterface } from "node:readline";

globalThis.crypto ??= (await import("node:crypto")).webcrypto; // Node.js 18
const folder = process.argv[2];
const { InvalidProof, Newer } = await import(`${folder}/verify.js`);
const { verifyAccessLog } = await import(`${folder}/access-log.js`);
const { verifyVrf } = await import(`${folder}/vrf.js`);

const bytes = (text) => new Uint8Array(Buffer.from(text, "hex"));

for await (const line of createInterface({ input: process.stdin })) {
  const { list, genesis, key, message, proof } = JSON.parse(line);
  const checked = list
    ? verifyAccessLog(list, genesis).catch((error) => {
        if (!(error instanceof InvalidProof || error instanceof Newer)) throw error;
        return { refused: error.message };
      })
    : verifyVrf(bytes(key), bytes(message), bytes(proof)).then(
        (output) => output && Buffer.from(output).toString("hex"),
      );
  console.log(JSON.stringify(await checked));
}
