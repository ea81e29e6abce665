// ../../../receipts/test_nest.py appends the lines of docs/receipts.md for TypeORM.

import type { Transact } from "onceward-client";
import { Column, DataSource, Entity, type EntityManager, PrimaryGeneratedColumn } from "typeorm";

@Entity("payments")
export class Payment {
  @PrimaryGeneratedColumn() id!: number;
  @Column() amount!: number;
}

const entities = [Payment];
export const usual = await new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities }).initialize();
