import { assertEquals, assertStringIncludes } from "@std/assert";
import { until } from "../../tests/kits/nodes/mod.ts";
import type { LoopSettings, ThreadCommand } from "./data_path/ipc/messages.ts";
import { EMPTY_ROUTING_TABLE } from "./data_path/route_table.ts";
import { ThreadPool } from "./thread_pool.ts";

const HOST = "127.0.0.1";
/** Enough rounds that one leaked descriptor per round exceeds those that Deno itself keeps open. */
const ROUNDS = 8;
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

function countFiles(): number {
  return [...Deno.readDirSync("/proc/self/fd")].length;
}

/** Deno closes a worker's own files some time after its end. */
async function untilFilesClosed(before: number): Promise<void> {
  await until(() => countFiles() < before + ROUNDS || null, { what: `about ${before} files are open again` });
}

/** Runs a test with a pool of two threads, each of which has clients that have sent nothing yet. */
async function withPool(run: (pool: ThreadPool, clients: readonly Deno.TcpConn[]) => Promise<void>): Promise<void> {
  const stats: { threads: readonly number[] } = { threads: [] };
  let statsReceived = Promise.withResolvers<void>();
  const pool = new ThreadPool(SETTINGS, (event, loop) => {
    if (event.kind !== "reply" || loop > 0 || !event.reply || !("threads" in event.reply)) {
      return;
    }
    stats.threads = event.reply.threads;
    statsReceived.resolve();
  });

  const ports = await pool.start();
  pool.send({ kind: "table", table: EMPTY_ROUTING_TABLE, hba: new Map() });
  const clients: Deno.TcpConn[] = [];
  try {
    for (let id = 1; (stats.threads[1] ?? 0) < 3; id++) {
      const port = ports.read_write ?? 0;
      // While the second thread starts, more clients would only use up the connection limit.
      if (clients.length < SETTINGS.maxConnections || stats.threads.length > 1) {
        clients.push(await Deno.connect({ hostname: HOST, port }));
      }
      statsReceived = Promise.withResolvers();
      pool.send({ kind: "request", id, request: { kind: "stats" } });
      await statsReceived.promise;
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

Deno.test("the failure of one thread stops the whole pool, which reports the error", async () => {
  const before = countFiles();
  for (let round = 0; round < ROUNDS; round++) {
    const loop = round % 2;
    await withPool(async (pool, clients) => {
      // A command without its table makes the thread throw.
      pool.sendTo(loop, { kind: "table", hba: new Map() } as unknown as ThreadCommand);
      assertStringIncludes(await pool.ended ?? "", "undefined");
      await assertAllDisconnected(clients);
    });
  }

  await untilFilesClosed(before);
});

Deno.test("stopping a pool disconnects all clients, and reports no failure", async () => {
  const before = countFiles();
  for (let round = 0; round < ROUNDS; round++) {
    await withPool(async (pool, clients) => {
      await pool.stop();
      assertEquals(await pool.ended, null);
      await assertAllDisconnected(clients);
    });
  }

  await untilFilesClosed(before);
});
