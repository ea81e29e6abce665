// The application of docs/nestjs.md. Its argument is the number of its listening socket, or `migrate`.

import "reflect-metadata";
import { type HttpException, Module, Sse } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { RECEIPTS_MIGRATION } from "onceward-client";
import { finalize, map, of } from "rxjs";
import { DataSource, type InsertEvent } from "typeorm";
import { ReceiptsPool } from "./database.js";
import { Payment } from "./entities.js";
import { afterGuards } from "./onceward.js";
import { Payments, PaymentsController } from "./payments.js";

const usual = await new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities: [Payment] }).initialize();
if (process.argv[2] === "migrate") await usual.query(RECEIPTS_MIGRATION).then(() => process.exit());

// This route is a method of the page's controller, so it stands behind that controller's limit.
const events = { value: () => of({ data: "first" }, { data: "last" }) };
Object.defineProperty(PaymentsController.prototype, "events", events);
Sse("events")(PaymentsController.prototype, "events", events);

@Module({ controllers: [PaymentsController], providers: [Payments, ReceiptsPool, { provide: DataSource, useValue: usual }] })
class App {}

const app = await NestFactory.create(App, { logger: ["warn", "error"] });
let [openRequests, filterErrors] = [0, 0];
app.getHttpAdapter().get("/counts", (_, response: any) => response.json({ openRequests, filterErrors }));
app.useGlobalInterceptors({
  intercept(context, next) {
    const request = context.switchToHttp().getRequest();
    const shaped = (result: Payment) => {
      if (request.get("x-fails-afterwards")) throw new Error("the interceptor's commit fails");
      return request.method === "POST" ? { id: result.id, amount: result.amount } : result;
    };
    openRequests++;
    return next.handle().pipe(map(shaped), finalize(() => openRequests--));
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
await app.init();
// Nest's providers add themselves to this list.
if (process.env.AUDIT) usual.subscribers.push({ afterInsert: ({ manager, entity }: InsertEvent<Payment>) => manager.query("INSERT INTO audit VALUES ($1)", [entity.id]) });
app.getHttpServer().listen({ fd: Number(process.argv[2]) });
