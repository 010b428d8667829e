import { seededRandom, Slab } from "../../../base/mod.ts";
import { createFileLogStore } from "../../../raft/log/mod.ts";
import { DEFAULT_CORE_OPTIONS, type Entry, type StoredLog } from "../../../raft/mod.ts";
import { Driver } from "../../../raft/node/driver.ts";
import { type DriverDisk, encodeOpenSession, encodeOperation, textToByteString } from "../../../raft/node/mod.ts";
import { createKvMachine } from "../../../server/kv/machine.ts";
import { encodeKvOperation } from "../../../server/kv/operation.ts";
import { writeLog } from "./files.ts";

/** The value size of each put in the log. */
export const VALUE_BYTES = 256;
const SESSION = 7;
const SLAB = new Slab();
const KEYS = 10_000;
const VALUE = textToByteString("v".repeat(VALUE_BYTES));

/** Writes the log that is recovered: puts into a key-value store. */
export async function writePuts(directory: string, entries: number): Promise<void> {
  const first: Entry = { index: 1, term: 1, kind: "command", data: encodeOpenSession(SESSION) };
  await writeLog(directory, first, entries, putAt);
}

function putAt(index: number): Uint8Array {
  const data = encodeKvOperation({
    type: "put",
    key: textToByteString(`key${index % KEYS}`),
    value: VALUE,
    returnPrevious: false,
  });
  const id = { session: SESSION, sequence: index, ackedBelow: index };
  return encodeOperation(id, { kind: "custom", data }, SLAB);
}

/** The times of the recovery steps, each measured from the start. */
export interface RecoveryTimes {
  /** Until the store has read and verified every record. */
  readonly openMs: number;
  /** Until the state machine has applied every entry. */
  readonly totalMs: number;
}

/** Measures opening a store and applying its entries. */
export async function measureRecovery(directory: string, entries: number): Promise<RecoveryTimes> {
  const startMs = performance.now();
  const store = createFileLogStore(directory);
  const identity = { clusterId: "bench", nodeId: 1, incarnation: 1 };
  const stored = await store.open(identity);
  const openMs = performance.now() - startMs;
  applyAll(stored, entries);
  const totalMs = performance.now() - startMs;
  await store.close();
  return { openMs, totalMs };
}

function applyAll(stored: StoredLog, entries: number): void {
  const turn = { wanted: true };
  const driver = new Driver(stored, DEFAULT_CORE_OPTIONS, { distanceEntries: 0, minLogBytes: 0, readBytes: 1 << 20 }, {
    disk: IDLE_DISK,
    machine: createKvMachine(),
    random: seededRandom(1),
    observer: {},
    nowMs: () => 0,
    send: () => {},
    probe: () => {},
    afterSending: (run) => run(),
    setPeers: () => {},
    wake: () => turn.wanted = true,
    fail: (error) => {
      throw error;
    },
    changed: () => {},
  });
  while (turn.wanted) {
    turn.wanted = false;
    driver.run();
  }
  if (driver.applier.applied !== entries) {
    throw new Error(`${driver.applier.applied} of ${entries} were applied`);
  }
}

/** A no-op disk. Replaying the log writes nothing. */
const IDLE_DISK: DriverDisk = {
  append: () => {},
  compact: () => {},
  reset: () => {},
  beginSnapshot: () => {},
  readSnapshot: () => {},
};
