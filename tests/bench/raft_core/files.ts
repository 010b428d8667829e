import { join } from "node:path";
import { bootstrapServers } from "../../../docs/examples/bootstrap_servers.ts";
import { createCounterMachine, encodeCounterOperation } from "../../../docs/examples/counter_machine.ts";
import { createFileLogStore } from "../../../raft/log/mod.ts";
import {
  createMemoryNetwork,
  createRaftServer,
  type Entry,
  type RaftOperation,
  type RaftServer,
} from "../../../raft/mod.ts";

/** The file is preallocated, so that a sync does not also have to write its length. */
const RAW_FILE_BYTES = 1 << 20;
const RAW_WRITE_BYTES = 4096;

const OPERATION: RaftOperation = { kind: "custom", data: encodeCounterOperation({ type: "increment", by: 1 }) };

/** Runs a function in a temporary directory, under `parent` if given. */
export async function withBenchDirectory(
  parent: string | undefined,
  run: (path: string) => Promise<void>,
): Promise<void> {
  const prefix = "pgraft-bench-";
  const path = await Deno.makeTempDir(parent === undefined ? { prefix } : { prefix, dir: parent });
  try {
    await run(path);
  } finally {
    await Deno.remove(path, { recursive: true });
  }
}

/** Writes and syncs pages sequentially, the best case for a log. Returns syncs per second. */
export async function rawSyncsPerSecond(directory: string, durationMs: number): Promise<number> {
  const path = join(directory, "raw");
  using file = await Deno.open(path, { write: true, create: true });
  await file.write(new Uint8Array(RAW_FILE_BYTES));
  await file.sync();
  const page = new Uint8Array(RAW_WRITE_BYTES).fill(7);
  const startMs = performance.now();
  let syncs = 0;
  while (performance.now() - startMs < durationMs) {
    await file.seek(syncs * RAW_WRITE_BYTES % RAW_FILE_BYTES, 0);
    await file.write(page);
    await file.syncData();
    syncs++;
  }
  return syncs / (performance.now() - startMs) * 1000;
}

/** Starts a single-node group with a file store, so that the disk limits its throughput. */
export async function startLoneNode(directory: string): Promise<RaftServer> {
  const server = createRaftServer({
    id: 1,
    cluster: { clusterId: "bench", snapshotDistance: 0 },
    stateMachine: createCounterMachine(),
    store: createFileLogStore(directory),
    transport: createMemoryNetwork().transport(1),
  });
  await bootstrapServers(new Map([[1, server]]));
  server.forceElection();
  await server.proposeOperation(OPERATION);
  return server;
}

/** Keeps `concurrent` proposals in flight. Returns acknowledgements per second. */
export async function proposalsPerSecond(server: RaftServer, concurrent: number, durationMs: number): Promise<number> {
  const startMs = performance.now();
  let done = 0;
  const proposer = async (): Promise<void> => {
    while (performance.now() - startMs < durationMs) {
      await server.proposeOperation(OPERATION);
      done++;
    }
  };
  await Promise.all(Array.from({ length: concurrent }, proposer));
  return done / (performance.now() - startMs) * 1000;
}

/** Writes a log of entries that all nodes have committed. */
export async function writeLog(
  directory: string,
  first: Entry,
  entries: number,
  data: (index: number) => Uint8Array,
): Promise<void> {
  const store = createFileLogStore(directory);
  await store.open({ clusterId: "bench", nodeId: 1, incarnation: 1 });
  const batchEntries = 500;
  for (let from = 1; from <= entries; from += batchEntries) {
    const batch: Entry[] = [];
    for (let at = from; at < from + batchEntries && at <= entries; at++) {
      batch.push(at === 1 ? first : { index: at, term: 1, kind: "command", data: data(at) });
    }
    const commit = from + batch.length - 1;
    const hardState = { term: 1, votedFor: 0, commit };
    await store.append({ hardState, entries: batch });
  }
  await store.close();
}
