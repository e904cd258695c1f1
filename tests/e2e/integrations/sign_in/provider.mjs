// A certified OpenID provider that imitates one of the major providers, configured as in the guide.
// Arguments: the package directory, the provider to imitate, the issuer, the redirect URI.
import { generateKeyPairSync } from "node:crypto";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const [packages, played, issuer, redirect] = process.argv.slice(2);
const { default: Provider } = await import(createRequire(`${packages}/`).resolve("oidc-provider"));

const DEVICE = "urn:ietf:params:oauth:grant-type:device_code";
const browser = { grant_types: ["authorization_code"], response_types: ["code"], redirect_uris: [redirect] };
const device = { grant_types: [DEVICE], response_types: [], redirect_uris: [] };
const both = { ...browser, grant_types: ["authorization_code", DEVICE] };
const open = (id) => ({ ...both, client_id: id, token_endpoint_auth_method: "none" });
const closed = (id, method) => ({ client_id: id, client_secret: `${id}: +secret%`, token_endpoint_auth_method: method });
const email = ["email", "email_verified"];

// `claims` maps each scope that the provider supports to the claims that it adds to the ID token.
const { afterwards, ...configuration } = {
  keycloak: {
    clients: [open("revolve")],
    claims: { openid: ["sub", "realm_access"], email, profile: [], roles: [] },
  },
  entra: {
    clients: [open("APPLICATION_ID")],
    claims: { openid: ["sub", "tid", "roles", "hasgroups"], email: ["email"], profile: ["oid", "preferred_username"] },
  },
  google: {
    clients: [
      { ...device, ...closed("TV_CLIENT_ID", "client_secret_post") },
      { ...browser, ...closed("WEB_CLIENT_ID", "client_secret_post") },
    ],
    claims: { openid: ["sub", "hd"], email, profile: [] },
    afterwards(ctx) {
      if (ctx.body.error === "authorization_pending") ctx.status = 428;
      if (ctx.body.device_code) {
        const { verification_uri, verification_uri_complete, ...rest } = ctx.body;
        ctx.body = { ...rest, verification_url: verification_uri };
      }
    },
  },
  gitlab: {
    clients: [open("APPLICATION_ID")],
    claims: { openid: ["sub", "groups_direct"], email, profile: [], api: [] },
    routes: { token: "/oauth/token", device_authorization: "/oauth/authorize_device" },
    afterwards(ctx) {
      if (!ctx.body.issuer) return;
      delete ctx.body.device_authorization_endpoint;
      ctx.body.grant_types_supported = ["authorization_code", "device_code"];
    },
  },
  // Accepts the client secret only in the header, echoes a wrong one, and supports the `groups` scope.
  other: {
    clients: [{ ...both, ...closed("revolve", "client_secret_basic") }],
    claims: { openid: ["sub"], email, groups: ["groups"] },
    clientAuthMethods: ["client_secret_basic"],
    afterwards(ctx) {
      if (ctx.body.error === "invalid_client") ctx.body.error_description = `not ${atob(ctx.get("authorization").slice(6))}`;
    },
  },
}[played];

const people = new Map();
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
const provider = new Provider(issuer, {
  ...configuration,
  jwks: { keys: [key] },
  cookies: { keys: ["of the tests"] },
  conformIdTokenClaims: false,
  features: { deviceFlow: { enabled: true }, devInteractions: { enabled: false } },
  interactions: { url: () => `${issuer}/interaction` },
  findAccount: (_, id) => ({ accountId: id, claims: () => people.get(id) }),
});

provider.use(async (ctx, next) => {
  await next();
  const asked = ctx.oidc?.body?.scope ?? ctx.query.scope ?? "openid";
  if (asked.split(" ").some((scope) => !(scope in configuration.claims))) {
    ctx.status = 400;
    ctx.body = { error: "invalid_scope", error_description: `Invalid scopes: ${asked}` };
  }
  if (ctx.body?.device_code) ctx.body.interval = 1;
  if (ctx.body) afterwards?.(ctx);
  if (ctx.body?.error) console.log(ctx.body.error);
});

/** Signs in the user named in the `x-person` header, and consents to everything. */
async function signIn(request, response) {
  const person = JSON.parse(request.headers["x-person"]);
  people.set(person.sub, person);
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId: person.sub, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId: person.sub }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

const { port, pathname } = new URL(issuer);
const answer = provider.callback();
let losesAnswer = false;
createServer((request, response) => {
  request.originalUrl = request.url;
  request.url = request.url.slice(pathname.replace(/\/$/, "").length);
  if (request.url === "/interaction") return signIn(request, response);
  if (request.url === "/lose-an-answer") {
    losesAnswer = true;
    return response.end("{}");
  }
  if (losesAnswer && request.url.endsWith("/token")) {
    losesAnswer = false;
    return request.socket.destroy();
  }
  return answer(request, response);
}).listen(port, "127.0.0.1", () => console.log("listening"));
