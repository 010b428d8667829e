import { assert, assertEquals } from "@std/assert";
import type { Socket } from "node:net";
import untypedPg from "pg";
import { okValue, until } from "../nodes/mod.ts";
import { findProgram, runTool } from "../programs.ts";
import { type PgCluster, type PgClusterOptions, withPgCluster } from "./cluster.ts";
import { post } from "./scenario_kit.ts";
import { TEST_PASSWORD } from "./wire.ts";

/** A statement with a name is prepared once for each connection. */
export type PgQuery = string | {
  readonly name?: string;
  readonly text: string;
  readonly values?: readonly unknown[];
  readonly queryMode?: "extended";
};

/** What the tests use of node-postgres, which comes without types. */
export interface NodePostgresClient {
  readonly connection: {
    readonly stream: Socket;
    bind(message: { readonly values: readonly string[] }): void;
    execute(): void;
    sync(): void;
    describe(target: { type: "S" }): void;
    on(event: "commandComplete" | "parameterDescription", listener: (message: unknown) => void): void;
  };
  readonly processID: number;
  readonly secretKey: number;
  connect(): Promise<void>;
  query(query: PgQuery, values?: unknown[]): Promise<{ rows: Record<string, unknown>[] }>;
  on(event: "error", listener: (error: Error) => void): void;
  end(): Promise<void>;
}

export const NODE_POSTGRES: {
  readonly Client: new (options: Readonly<Record<string, unknown>>) => NodePostgresClient;
} = untypedPg;

/** How an open transaction ends in a switchover: by the router, or by PostgreSQL if that hears of it sooner. */
export const OPEN_TRANSACTION_END = /does not finish its transaction|due to administrator command/;

/** A session of node-postgres that notes the error with which it ends. */
export interface TestSession extends AsyncDisposable {
  readonly client: NodePostgresClient;
  /** Returns the first value of a statement's result, as text. */
  value(query: PgQuery): Promise<string>;
  /** Waits until the session is ended, and returns the error's message. */
  ended(): Promise<string>;
}

/** Opens a session on a port of loopback. By default it is of the role `app`, by SCRAM, without TLS. */
export async function openTestSession(
  port: number,
  options: Readonly<Record<string, unknown>> = {},
): Promise<TestSession> {
  const client = new NODE_POSTGRES.Client({
    host: "127.0.0.1",
    port,
    user: "app",
    password: TEST_PASSWORD,
    database: "postgres",
    ...options,
  });
  const errors: string[] = [];
  client.on("error", ({ message }) => errors.push(message));
  await client.connect();
  return {
    client,
    value: async (query) => String(Object.values((await client.query(query)).rows[0] ?? {})[0]),
    ended: () => until(() => errors[0] ?? null, { what: "the session ends" }),
    [Symbol.asyncDispose]: () => client.end(),
  };
}

/** Options of {@linkcode openTestSession} for TLS with channel binding. */
export const OVER_TLS: Readonly<Record<string, unknown>> = {
  ssl: { rejectUnauthorized: false },
  enableChannelBinding: true,
};

const ROLES = `
create role reader; grant reader to app;
create role by_password login password '${TEST_PASSWORD}';
set password_encryption = md5; create role by_md5 login password '${TEST_PASSWORD}';
grant all on schema public to app`;

/** Runs a function on a cluster that also admits clients without TLS, and roles with other kinds of password. */
export function withSessionCluster(
  options: PgClusterOptions,
  run: (cluster: PgCluster) => Promise<void>,
): Promise<void> {
  return withPgCluster({
    ...options,
    hba: [
      ...options.hba ?? [],
      "host all postgres 127.0.0.1/32 trust",
      "host all by_password 127.0.0.1/32 password",
      "host all all 127.0.0.0/8 md5",
    ],
  }, async (cluster) => {
    await (await cluster.settled()).primary.query(ROLES);
    await run(cluster);
  });
}

/** Switches over to a standby, and waits until the former primary streams. */
export async function switchOverAndSettle(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  okValue(await post(primary, "/v1/switchover", {}));
  assert((await cluster.settled()).primary !== primary, "no standby took over");
}

/** It must outlast the change, which may take longer than other programs are given. */
const PGBENCH_SECONDS = 7200;

/** Runs pgbench over TLS with channel binding until `change` is done. No client may fail, and no row be missing or twice. */
export async function underPgbench(cluster: PgCluster, change: () => Promise<unknown>): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query(
    `drop table if exists steps, done; create table steps (client int, turn int); create table done ();
    grant all on steps, done to app`,
  );
  const script = `${cluster.root}/steps.sql`;
  await Deno.writeTextFile(
    script,
    String.raw`\set turn :turn + 1
begin;
insert into steps values (:client_id, :turn);
select count(*) as is_done from done \gset
commit;
\if :is_done
\set end 1 / 0
\endif
`,
  );
  const { readWrite } = cluster.node(2).router;
  const place = `host=127.0.0.1 port=${readWrite} user=app dbname=postgres channel_binding=require`;
  const words = [
    "-n",
    "-M",
    "prepared",
    "-c",
    "6",
    "-T",
    `${PGBENCH_SECONDS}`,
    "-R",
    "100",
    "-D",
    "turn=0",
    "-f",
    script,
    place,
  ];
  const running = runTool([findProgram("pgbench"), ...words], {
    env: { PGPASSWORD: TEST_PASSWORD },
    signal: AbortSignal.timeout(PGBENCH_SECONDS * 1000),
  }).catch(String);
  const value = async (sql: string): Promise<unknown> =>
    (await (await cluster.settled()).primary.query(sql)).rows[0]?.[0];
  await until(async () => await value("select count(distinct client) from steps") === "6" || null, {
    what: "all clients write",
  });
  await change();
  await value("insert into done default values");
  // Each client ends by its script's division, and by nothing else.
  const said = await running;
  assertEquals(said.match(/aborted/g)?.length, 6 + 1, said);
  assertEquals(said.match(/division by zero/g)?.length, 6, said);
  assertEquals(
    await value(
      "select count(*) from (select from steps group by client having count(*) <> max(turn) or count(distinct turn) <> count(*)) as wrong",
    ),
    "0",
  );
}
