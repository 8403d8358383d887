// Example application that decides who is eligible for a bus pass. It queries the registry to check
// whether each applicant is a registered resident.
//
//     npx -p typescript@5 tsc --target es2022 --module es2022 --strict --outDir build examples/bus-pass.ts
//     URL=… TOKEN=… node build/bus-pass.js SYN-0001 SYN-0002
//
// `concordat-node dev` prints the variables. See docs/get-started/build-an-application.md.

declare const process: { env: Record<string, string>; argv: string[]; exitCode: number };

type Value = string | number | boolean | null;

interface ExchangeResult {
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

const ATTEMPTS_MAX = 4;

const { URL: baseUrl, TOKEN: token } = process.env;

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/** Sends a request, and retries with backoff after a network error or if the node is busy. */
async function call<Result>(path: string, body: object): Promise<Result> {
  const headers = {
    Authorization: `Bearer ${token}`,
    "Content-Type": "application/json",
  };
  const request = { method: "POST", headers, body: JSON.stringify(body) };
  for (let attempt = 1; ; attempt++) {
    const response = await fetch(`${baseUrl}/v1${path}`, request).catch((error: Error) => error);
    const failed = response instanceof Error;
    if (!failed && response.ok) return (await response.json()) as Result;
    if (attempt === ATTEMPTS_MAX || !(failed || [429, 502, 503, 504].includes(response.status))) {
      if (failed) throw response;
      const problem = (await response.json().catch(() => null)) as Problem | null;
      if (!problem?.remedy) {
        throw new Error(`Status ${response.status} is not from a node. Check URL and the node.`);
      }
      throw new Error(`${problem.code ?? problem.type}: ${problem.detail}. ${problem.remedy}`);
    }
    await sleep(failed ? 100 * 3 ** attempt : 1000 * (Number(response.headers.get("Retry-After")) || 1));
  }
}

/** Decides one application, and returns a line with the decision and its receipt. */
async function decide(applicant: string): Promise<string> {
  const body = {
    dataset: "registry/residents",
    case: `bus-pass-${applicant}`,
    query: { where: { id_number: applicant } },
    fields: ["registered"],
  };
  const result = await call<ExchangeResult>("/exchanges", body);
  const decision =
    result.rows.length === 0
      ? "is unknown to the registry: no pass"
      : result.rows[0][0]
        ? "gets a pass"
        : "is not registered here: no pass";
  return `${applicant} ${decision} (receipt ${result.receipt_record.slice(0, 16)}…)`;
}

async function main(): Promise<void> {
  const missing = ["URL", "TOKEN"].filter((name) => !process.env[name]);
  if (missing.length) throw new Error(`Set ${missing}: \`concordat-node dev\` prints the values.`);
  for (const applicant of process.argv.slice(2)) console.log(await decide(applicant));
}

main().catch((error: Error) => {
  console.error(error.message);
  process.exitCode = 1;
});
