// An application around the recipes of docs/languages/node-nestjs.md, which scripts/testing/test-clients inserts with a
// tick every second. The argument is a store.

import { ClassSerializerInterceptor, type ExecutionContext, Inject, Module } from "@nestjs/common";
import { NestFactory, Reflector } from "@nestjs/core";
import { TypeOrmModule } from "@nestjs/typeorm";
import { Exclude } from "class-transformer";
import { Column, Entity, PrimaryGeneratedColumn, DataSource as Source } from "typeorm";

export type SignedIn = { user: { id: string } };

export class Cart {
  item!: string;
}

@Entity("orders")
class Order {
  @PrimaryGeneratedColumn() id!: number;
  @Column() account!: string;
  @Column() item!: string;
  @Exclude() margin = 30;
}

class Cleaner {
  @Inject(Source) db!: Source;

  /** The test holds a run up with a trigger on the first statement. */
  async cleanUp(tick: Date, signal: AbortSignal): Promise<void> {
    for (const step of ["began", "ended"]) {
      signal.throwIfAborted();
      await this.db.query("INSERT INTO runs VALUES ($1, $2)", [tick, step]);
    }
  }
}

// example: NestJS

@Module({
  imports: [TypeOrmModule.forRoot({ type: "postgres", url: String(process.env.DATABASE_URL), entities: [Order] })],
  providers: [locksProvider, Jobs, Cleaner],
  controllers: [Orders],
})
class Shop {}

function signIn(context: ExecutionContext): boolean {
  const request = context.switchToHttp().getRequest();
  request.user = { id: request.headers.account };
  return true;
}

process.env.FENCEPOST_STORE = process.argv[2];
const app = await NestFactory.create(Shop, { logger: ["error"] });
app.useGlobalGuards({ canActivate: signIn });
app.useGlobalInterceptors(new ClassSerializerInterceptor(app.get(Reflector)));
// Like ValidationPipe with `transform`, this makes JSON an instance of a class. A form stays as multer has parsed it.
app.useGlobalPipes({
  transform: (value, { type }) =>
    type === "body" && value instanceof Object ? Object.assign(new Cart(), value) : value,
});
await app.enableShutdownHooks().listen(Number(process.env.PORT), "127.0.0.1");
