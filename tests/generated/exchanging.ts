// An app on the types that openapi-typescript writes: prints the answer to one exchange.
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

declare const process: { env: Record<"URL" | "TOKEN" | "GRANT" | "PURPOSE", string> };

const { URL: baseUrl, TOKEN: token, GRANT: grant_id, PURPOSE: purpose } = process.env;
const node = createClient<paths>({ baseUrl, headers: { Authorization: `Bearer ${token}` } });
// Named with its type, so that the compiler refuses members that the node does not know.
const body: components["schemas"]["ExchangeRequestBody"] = {
  grant_id,
  purpose,
  case: "A-1",
  query: { where: { id_number: "SYN-0001" } },
};
const params = { header: { "Idempotency-Key": "typed" } };
const { data, error } = await node.POST("/v1/exchanges", { params, body });
if (error) throw new Error(`${error.detail}. ${error.remedy}`);
if ("allowed" in data) throw new Error("this was no dry run");
console.log(JSON.stringify(data));
