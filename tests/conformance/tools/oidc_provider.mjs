// Runs the certified OpenID provider `oidc-provider` for test_oidc_provider.py.
// In place of a sign-in form, /interaction/…?acr=LEVEL signs Ada in at that level.

import { generateKeyPairSync } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createRequire } from "node:module";

const { modules, issuer, certificate, clients } = JSON.parse(process.argv[2]);
const { Provider } = createRequire(`${modules}/`)("oidc-provider");
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });

const provider = new Provider(issuer, {
  clients,
  acrValues: ["low", "substantial", "high"],
  claims: { openid: ["sub"], profile: ["name", "groups"], national_id: ["id_number"] },
  // Otherwise a scope's claims are only at the UserInfo endpoint.
  conformIdTokenClaims: false,
  features: { devInteractions: { enabled: false } },
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  ttl: { IdToken: 120 },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, name: "Ada Example", groups: ["stewards"], id_number: "SYN-0001" }),
  }),
});

async function signIn(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId: "ada", clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const acr = new URL(request.url, issuer).searchParams.get("acr") || undefined;
  const result = { login: { accountId: "ada", acr }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

const pem = readFileSync(certificate);
const serve = provider.callback();
createServer({ key: pem, cert: pem }, (request, response) =>
  (request.url.startsWith("/interaction/") ? signIn : serve)(request, response),
).listen(new URL(issuer).port, "127.0.0.1", () => console.log("listening"));
