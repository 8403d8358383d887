// An example app that decides who gets a bus pass. It asks the registry whether the applicant is registered.
//
//     npx -p typescript@5 tsc --target es2022 --module es2022 --strict --outDir build examples/bus-pass.ts
//     URL=… TOKEN=… GRANT=… node build/bus-pass.js SYN-0001 SYN-0002
//
// `concordat-node dev` prints them; docs/guides/building-an-application.md leads there step by step.

declare const process: { env: Record<string, string>; argv: string[]; exitCode: number };

type Value = string | number | boolean | null;

interface Answer {
  exchange_id: string;
  fields: string[];
  rows: Value[][];
  receipt_record: string;
}

interface Problem {
  type: string;
  detail: string;
  remedy: string;
  code?: string;
}

const TRIES_MAX = 4;

const { URL: address, TOKEN: token, GRANT: grantId } = process.env;

const pause = (ms: number) => new Promise((done) => setTimeout(done, ms));

/** Sends a request. Repeats it if no answer came, or if the node is busy. */
async function call<Result>(path: string, body?: object, key?: string): Promise<Result> {
  const headers: Record<string, string> = { Authorization: `Bearer ${token}` };
  if (body) headers["Content-Type"] = "application/json";
  if (key) headers["Idempotency-Key"] = key;
  const request = { method: body ? "POST" : "GET", headers, body: JSON.stringify(body) };
  for (let tries = 1; ; tries++) {
    const response = await fetch(`${address}/v1${path}`, request).catch((error: Error) => error);
    const lost = response instanceof Error;
    if (!lost && response.ok) return (await response.json()) as Result;
    if (tries === TRIES_MAX || !(lost || [429, 502, 503, 504].includes(response.status))) {
      if (lost) throw response;
      const problem = (await response.json().catch(() => null)) as Problem | null;
      if (!problem?.remedy) {
        throw new Error(`No node answered (status ${response.status}). Check URL, and the node.`);
      }
      throw new Error(`${problem.code ?? problem.type}: ${problem.detail}. ${problem.remedy}`);
    }
    await pause(lost ? 100 * 3 ** tries : 1000 * (Number(response.headers.get("Retry-After")) || 1));
  }
}

/** Decides on one application. Returns the decision and its receipt as text. */
async function decide(applicant: string, purpose: string): Promise<string> {
  const key = `bus-pass-${applicant}`; // asked twice within ten minutes, it is one exchange
  const wanted = {
    grant_id: grantId,
    purpose,
    case: key,
    query: { where: { id_number: applicant } },
    fields: ["registered"],
  };
  const answer = await call<Answer>("/exchanges", wanted, key);
  const decision =
    answer.rows.length === 0
      ? "is unknown to the registry: no pass"
      : answer.rows[0][0]
        ? "gets a pass"
        : "is not registered here: no pass";
  return `${applicant} ${decision} (receipt ${answer.receipt_record.slice(0, 16)}…)`;
}

async function main(): Promise<void> {
  const missing = ["URL", "TOKEN", "GRANT"].filter((name) => !process.env[name]);
  if (missing.length) throw new Error(`Set ${missing}: \`concordat-node dev\` prints the lines.`);
  const { purpose } = await call<{ purpose: string }>(`/grants/${grantId}`);
  for (const applicant of process.argv.slice(2)) console.log(await decide(applicant, purpose));
}

main().catch((error: Error) => {
  console.error(error.message);
  process.exitCode = 1;
});
