/**
 * Tests how a router's pool of threads ends. Thread 0 accepts the clients, and starts thread 1 once it has enough.
 *
 * `withPool()` starts both threads, each with idle clients. `repeatWithoutLeak()` repeats a test, and fails if that
 * leaves files open.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { openFileLimit } from "../../base/mod.ts";
import { until } from "../../tests/kits/nodes/mod.ts";
import type { LoopSettings, ThreadCommand } from "./data_path/ipc/messages.ts";
import { EMPTY_ROUTING_TABLE } from "./data_path/route_table.ts";
import { ThreadPool } from "./thread_pool.ts";

const HOST = "127.0.0.1";
/** Enough rounds that one leaked descriptor per round exceeds those that Deno itself keeps open. */
const ROUNDS = 8;
/** Any number above 0 would do. */
const CLIENTS_OF_SECOND_THREAD = 3;
/** A routing command that lacks its table, which makes a thread throw a TypeError about "undefined". */
const MALFORMED_COMMAND = { kind: "table", hba: new Map() } as unknown as ThreadCommand;
/** Only `threads` and `maxConnections` matter here. */
const SETTINGS: LoopSettings = {
  listen: { read_write: { host: HOST, port: 0 }, read_only: null },
  access: { hba: "host all all all trust", guarded: ["postgres"] },
  threads: 2,
  maxConnections: 100,
  maxWaiting: 100,
  waitTimeoutMs: 10_000,
  startupTimeoutMs: 600_000,
  connectTimeoutMs: 2000,
  idleTimeoutMs: 0,
  stallTimeoutMs: 60_000,
  proxyProtocol: false,
  quietTimeoutMs: 3000,
  holdTimeoutMs: 2000,
  tls: "terminate",
  passthroughName: null,
  sessionSettings: [],
};

for (const thread of [0, 1]) {
  Deno.test(`a failure of thread ${thread} ends the whole pool with its error`, () =>
    repeatWithoutLeak(() =>
      withPool(async (pool, clients) => {
        pool.sendTo(thread, MALFORMED_COMMAND);
        const failure = await pool.ended;

        assertStringIncludes(failure ?? "", "undefined");
        await assertAllDisconnected(clients);
      })
    ));
}

Deno.test("stop() ends the whole pool without an error", () =>
  repeatWithoutLeak(() =>
    withPool(async (pool, clients) => {
      await pool.stop();
      const failure = await pool.ended;

      assertEquals(failure, null);
      await assertAllDisconnected(clients);
    })
  ));

function countFiles(): number {
  return [...Deno.readDirSync("/proc/self/fd")].length;
}

/** Repeats a scenario, and waits until it has left no files open. Deno closes a worker's some time after its end. */
async function repeatWithoutLeak(scenario: () => Promise<void>): Promise<void> {
  const before = countFiles();
  for (let round = 0; round < ROUNDS; round++) await scenario();
  await until(() => countFiles() < before + ROUNDS || null, { what: `about ${before} files are open again` });
}

/** Creates a pool, and a function that asks it for the number of clients of each thread. */
function createPool(): { pool: ThreadPool; countClients: () => Promise<readonly number[]> } {
  let reply = Promise.withResolvers<readonly number[]>();
  let requestId = 0;
  const pool = new ThreadPool(SETTINGS, openFileLimit(), (event, thread) => {
    // Thread 0 replies for all.
    if (thread === 0 && event.kind === "reply" && event.reply && "threads" in event.reply) {
      reply.resolve(event.reply.threads);
    }
  });
  const countClients = (): Promise<readonly number[]> => {
    reply = Promise.withResolvers();
    requestId += 1;
    pool.send({ kind: "request", id: requestId, request: { kind: "stats" } });
    return reply.promise;
  };
  return { pool, countClients };
}

/** Runs a test with a pool of two threads, each of which has clients that have sent nothing yet. */
async function withPool(run: (pool: ThreadPool, clients: readonly Deno.TcpConn[]) => Promise<void>): Promise<void> {
  const { pool, countClients } = createPool();
  const port = (await pool.start()).read_write ?? 0;
  pool.send({ kind: "table", table: EMPTY_ROUTING_TABLE, hba: new Map() });
  const clients: Deno.TcpConn[] = [];
  try {
    let perThread: readonly number[] = [];
    while ((perThread[1] ?? 0) < CLIENTS_OF_SECOND_THREAD) {
      // While the second thread starts, more clients would only use up the connection limit.
      if (clients.length < SETTINGS.maxConnections || perThread.length > 1) {
        clients.push(await Deno.connect({ hostname: HOST, port }));
      }
      perThread = await countClients();
    }

    await run(pool, clients);
  } finally {
    for (const client of clients) client.close();
    await pool.stop();
  }
}

async function assertAllDisconnected(clients: readonly Deno.TcpConn[]): Promise<void> {
  for (const client of clients) {
    assertEquals(await client.read(new Uint8Array(1)), null);
  }
}
