import { appendFileSync } from "node:fs";
import { createRequire } from "node:module";

const require = createRequire(`${process.env.ONCEWARD_SDK_JAVASCRIPT}/`);
const [express, override] = [require("express"), require("method-override")];
const handler = (name, place = "body") => (request, response) => {
  appendFileSync(process.env.LOG, `${name} ${String(request[place]?.email ?? "").trim()}\n`);
  response.end();
};

express()
  .use(express.json(), express.urlencoded({ extended: true }), override("X-HTTP-Method-Override"), override("_method"))
  .post("/login", handler("login"))
  .post("/search", handler("search", "query"))
  .post("/payments", handler("pay"))
  .post("/payments.csv", handler("export"))
  .post("/items/:email", handler("create", "params"))
  .delete("/items/:email", handler("destroy", "params"))
  .listen(Number(process.argv[2]), "127.0.0.1");
