// The application of docs/nestjs.md. Its argument is the number of its listening socket, or `migrate`.

import "reflect-metadata";
import { Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { RECEIPTS_MIGRATION } from "onceward-client";
import { DataSource } from "typeorm";
import { usual } from "./database.js";
import { Payments, PaymentsController } from "./payments.js";

if (process.argv[2] === "migrate") await usual.query(RECEIPTS_MIGRATION).then(() => process.exit());

@Module({ controllers: [PaymentsController], providers: [Payments, { provide: DataSource, useValue: usual }] })
class App {}

const app = await NestFactory.create(App, { logger: ["warn", "error"] });
(await app.init()).getHttpServer().listen({ fd: Number(process.argv[2]) });
