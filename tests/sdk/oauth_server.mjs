// A real OAuth server, whose tokens last for three seconds, and a receiver that accepts only its valid tokens. The
// argument is the directory with the packages. It prints its URL, and `/seen` tells what has happened.

import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";

const require = createRequire(join(process.argv[2], "node_modules", "x.js"));
const { default: Provider } = await import(require.resolve("oidc-provider"));

const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const url = `http://127.0.0.1:${server.address().port}`;
const client = (name, method) => ({
  client_id: `shop:${name}`,
  client_secret: "a secret+with/%&=:",
  token_endpoint_auth_method: method,
  grant_types: ["client_credentials"],
  scope: "events audit",
  redirect_uris: [],
  response_types: [],
});
console.info = () => {};
const provider = new Provider(url, {
  clients: [client("basic", "client_secret_basic"), client("body", "client_secret_post")],
  features: { clientCredentials: { enabled: true }, devInteractions: { enabled: false } },
  scopes: ["events", "audit"],
  ttl: { ClientCredentials: 3 },
});

// By client: the messages that were accepted, and the tokens that they came with.
const seen = {};
const ofProvider = provider.callback();
server.on("request", async (request, response) => {
  if (request.url === "/seen") return response.end(JSON.stringify(seen));
  if (request.url !== "/hook") return ofProvider(request, response);
  const value = request.headers.authorization?.replace("Bearer ", "");
  const token = await provider.ClientCredentials.find(value);
  if (token?.scope !== "events audit") return response.writeHead(401).end();
  seen[token.clientId] ??= { messages: {}, tokens: {} };
  seen[token.clientId].messages[request.headers["webhook-id"]] = seen[token.clientId].tokens[value] = true;
  response.end();
});
console.log(url);
