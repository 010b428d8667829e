import { setTimeout as delay } from "node:timers/promises";
import { messageOf } from "../../../base/mod.ts";
import { NODE_POSTGRES } from "../../kits/postgres/session_kit.ts";
import type { DataSet, Site } from "./site.ts";

export const READERS = 6;
/** Enough work in a statement that PostgreSQL limits the throughput, and not the client. */
export const ROWS_PER_READ = 100;
const ROWS_PER_SCALE = 100_000;
const WRITE_PAUSE_MS = 10;
const RECONNECT_MS = 20;

/** When a statement completed, and on which server. */
export interface Completion {
  readonly atMs: number;
  readonly port: number;
}

/** Clients of node-postgres that read random rows as fast as they can, and one that inserts a row now and then. */
export class Workload implements AsyncDisposable {
  readonly reads: Completion[] = [];
  readonly writes: Completion[] = [];
  /** Why a client last lost its session. */
  lastError = "";
  readonly #clients: Promise<void>[];
  #isRunning = true;

  /** `dataSet` may be changed at any time. */
  constructor(private readonly site: Site, public dataSet: DataSet, scale: number) {
    const port = "current_setting('port')::int as port";
    const read =
      (): string => `select ${port}, sum(abalance) from ${this.dataSet}.pgbench_accounts where aid = any (array(
         select 1 + floor(random() * ${scale * ROWS_PER_SCALE})::int from generate_series(1, ${ROWS_PER_READ})))`;
    this.#clients = [
      ...Array.from({ length: READERS }, (_, at) => this.#run(at, read, this.reads, 0)),
      this.#run(0, () => `insert into writes default values returning ${port}`, this.writes, WRITE_PAUSE_MS),
    ];
  }

  /** Counts the reads for a while, and returns their rate. */
  async measureRate(ms: number): Promise<number> {
    const [count, startMs] = [this.reads.length, performance.now()];
    await delay(ms);
    return 1000 * (this.reads.length - count) / (performance.now() - startMs);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isRunning = false;
    await Promise.all(this.#clients);
  }

  /** Tries the addresses in turn, as libpq does with `target_session_attrs=primary`. */
  async #run(first: number, statement: () => string, completions: Completion[], pauseMs: number): Promise<void> {
    const { addresses } = this.site;
    for (let attempt = first; this.#isRunning; attempt++) {
      const client = new NODE_POSTGRES.Client({ ...addresses[attempt % addresses.length], database: "postgres" });
      client.on("error", ({ message }) => this.lastError = message);
      try {
        await client.connect();
        const isPrimary = (await client.query("select where not pg_is_in_recovery()")).rows.length > 0;
        while (isPrimary && this.#isRunning) {
          const { rows } = await client.query(statement());
          completions.push({ atMs: performance.now(), port: Number(rows[0]?.port) });
          if (pauseMs > 0) await delay(pauseMs);
        }
      } catch (error) {
        this.lastError = messageOf(error);
      }
      await client.end();
      await delay(RECONNECT_MS);
    }
  }
}
