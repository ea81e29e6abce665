// The application of docs/nestjs.md. Its argument is the number of its listening socket, or `migrate`.

import "reflect-metadata";
import { type HttpException, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { RECEIPTS_MIGRATION } from "onceward-client";
import { finalize, map } from "rxjs";
import { DataSource } from "typeorm";
import { orm } from "./database.js";
import { Payment } from "./entities.js";
import { afterGuards } from "./onceward.js";
import { Payments, PaymentsController } from "./payments.js";

const usual = await new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities: [Payment] }).initialize();
await orm.initialize();
if (process.argv[2] === "migrate") await usual.query(RECEIPTS_MIGRATION).then(() => process.exit());

@Module({ controllers: [PaymentsController], providers: [Payments, { provide: DataSource, useValue: usual }] })
class App {}

const app = await NestFactory.create(App, { logger: ["warn", "error"] });
let [openRequests, filterErrors] = [0, 0];
app.getHttpAdapter().get("/counts", (_, response: any) => response.json({ openRequests, filterErrors }));
app.useGlobalInterceptors({
  intercept(_, next) {
    openRequests++;
    return next.handle().pipe(map(({ id, amount }) => ({ id, amount })), finalize(() => openRequests--));
  },
});
// Other middleware may go on later without returning a promise.
app.useGlobalInterceptors(afterGuards((_request, _response, next) => void setTimeout(next)));
if (process.env.FILTER) {
  app.useGlobalFilters({
    catch(error: HttpException, host) {
      try {
        host.switchToHttp().getResponse().status(error.getStatus()).type("application/problem+json").json({ error: error.message });
      } catch {
        filterErrors++;
      }
    },
  });
}
(await app.init()).getHttpServer().listen({ fd: Number(process.argv[2]) });
