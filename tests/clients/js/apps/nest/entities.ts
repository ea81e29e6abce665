import { Column, Entity, PrimaryGeneratedColumn } from "typeorm";

@Entity("payments")
export class Payment {
  @PrimaryGeneratedColumn() id!: number;
  @Column() amount!: number;
}
