import { assertEquals, assertStringIncludes } from "@std/assert";
import { longTest } from "../../tests/kits/long.ts";
import { until } from "../../tests/kits/nodes/mod.ts";
import type { LoopSettings, ThreadCommand } from "./loop/messages.ts";
import { startThreadPool, type ThreadPool } from "./thread_pool.ts";

const HOST = "127.0.0.1";
/** So often that one file which is left each time is more than what Deno keeps of the first and last threads. */
const ROUNDS = 8;
const SETTINGS: LoopSettings = {
  listen: { read_write: { host: HOST, port: 0 }, read_only: null },
  access: { hba: "host all all all trust", guarded: ["postgres"] },
  threads: 2,
  maxConnections: 100,
  maxWaiting: 100,
  waitTimeoutMs: 10_000,
  startupTimeoutMs: 10_000,
  connectTimeoutMs: 2000,
  idleTimeoutMs: 0,
  stallTimeoutMs: 60_000,
  proxyProtocol: false,
  quietTimeoutMs: 3000,
  holdTimeoutMs: 2000,
  tls: "terminate",
  passthroughName: "passthrough",
  sessionSettings: [],
  readAfter: "off",
};

function countFiles(): number {
  return [...Deno.readDirSync("/proc/self/fd")].length;
}

/** Deno closes a worker's own files some time after its end. */
async function untilFilesClosed(before: number): Promise<void> {
  await until(() => countFiles() < before + ROUNDS || null, {
    what: `about ${before} files are open again`,
  });
}

/** Runs a test with a crew of two threads, each of which has clients that have said nothing yet. */
async function withCrew(
  run: (crew: ThreadPool, clients: readonly Deno.TcpConn[]) => Promise<void>,
): Promise<void> {
  const figures: { threads: readonly number[] } = { threads: [] };
  let heard = Promise.withResolvers<void>();
  const crew = await startThreadPool(SETTINGS, (event) => {
    if (event.kind !== "stats") return;
    figures.threads = event.stats.threads;
    heard.resolve();
  });
  const clients: Deno.TcpConn[] = [];
  try {
    for (let sequence = 1; (figures.threads[1] ?? 0) < 3; sequence++) {
      const port = crew.ports.read_write ?? 0;
      // While the second thread starts, more clients would only use up the router's room.
      if (
        clients.length < SETTINGS.maxConnections || figures.threads.length > 1
      ) {
        clients.push(await Deno.connect({ hostname: HOST, port }));
      }
      heard = Promise.withResolvers();
      crew.send({ kind: "stats", sequence });
      await heard.promise;
    }
    await run(crew, clients);
  } finally {
    for (const client of clients) client.close();
    await crew.stop();
  }
}

async function assertAllEnded(
  clients: readonly Deno.TcpConn[],
): Promise<void> {
  for (const client of clients) {
    assertEquals(await client.read(new Uint8Array(1)), null);
  }
}

Deno.test("a crew ends as a whole where one of its threads fails, and says why", async () => {
  const before = countFiles();
  for (let round = 0; round < ROUNDS; round++) {
    const loop = round % 2;
    await withCrew(async (crew, clients) => {
      crew.sendTo(
        loop,
        { kind: "table", hba: new Map() } as unknown as ThreadCommand,
      );
      assertStringIncludes(await crew.ended ?? "", "undefined");
      await assertAllEnded(clients);
    });
  }
  await untilFilesClosed(before);
});

longTest(
  "a crew that is stopped ends all its sessions, for no reason of its own",
  async () => {
    const before = countFiles();
    for (let round = 0; round < ROUNDS; round++) {
      await withCrew(async (crew, clients) => {
        await crew.stop();
        assertEquals(await crew.ended, null);
        await assertAllEnded(clients);
      });
    }
    await untilFilesClosed(before);
  },
);
