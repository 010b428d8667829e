// How a Raft node calls the application's state machine. `assertWording()` compares a text with its snapshot in
// tests/wording/snapshots.

import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { createCounterMachine } from "../../docs/examples/counter_machine.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { DEFAULT_CORE_OPTIONS } from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { RaftStateMachine } from "../ports.ts";
import { callStateMachine } from "./applier.ts";
import { Driver } from "./driver.ts";
import type { DiskSnapshotWriter, DriverDisk, DriverPorts } from "./driver_ports.ts";

const assertWording = wordingOf(import.meta.url);

/** A machine whose snapshot has a chunk for each number in `state`. As a generator, it reads them only on demand. */
function lazyMachine(state: number[]): RaftStateMachine {
  return {
    ...createCounterMachine(),
    *createSnapshot(): Iterable<Uint8Array> {
      const copy = [...state];
      for (const value of copy) yield new Uint8Array([value]);
    },
  };
}

/** A disk on which a snapshot cannot begin until `unblock()` is called. */
class BlockedDisk implements Pick<DriverDisk, "beginSnapshot"> {
  /** The last byte of each write. What precedes it is framing. */
  readonly written: (number | undefined)[] = [];
  isCommitted = false;
  unblock = (): void => {};

  beginSnapshot(_meta: unknown, done: (writer: DiskSnapshotWriter) => void): void {
    const writer: DiskSnapshotWriter = {
      write: (data, onWritten) => {
        this.written.push(data.at(-1));
        onWritten(null);
      },
      commit: () => this.isCommitted = true,
      abort: () => {},
    };
    this.unblock = () => done(writer);
  }
}

Deno.test("Snapshots.take() captures the state at once, even from a generator", () => {
  const state = [1, 2];
  const disk = new BlockedDisk();
  const driver = createDriver(lazyMachine(state), disk);

  driver.snapshots.take();
  // The state changes before the disk has asked for the first chunk.
  state[0] = 9;
  state.push(9);
  disk.unblock();

  assertEquals(disk.written, [1, 2]);
  assertEquals(disk.isCommitted, true);
});

Deno.test("Snapshots.take() commits a snapshot of an empty state", () => {
  const disk = new BlockedDisk();
  const driver = createDriver(lazyMachine([]), disk);

  driver.snapshots.take();
  disk.unblock();

  assertEquals(disk.written, []);
  assertEquals(disk.isCommitted, true);
});

Deno.test("callStateMachine() wraps an exception in an apply_failed error that names the entry", async (t) => {
  const apply = (): never => {
    throw new Error("division by zero");
  };

  const error = assertThrows(() => callStateMachine("on entry 7", apply), RaftError);

  assertEquals(error.code, "apply_failed");
  assertStringIncludes(error.message, "failed on entry 7: division by zero");
  await assertWording(t, error.message);
});

/** Creates the driver of a node that has applied its only entry. It has just the ports that a snapshot uses. */
function createDriver(machine: RaftStateMachine, disk: Pick<DriverDisk, "beginSnapshot">): Driver {
  const ports = { disk, machine, observer: {}, random: seededRandom(1), nowMs: () => 0 } as DriverPorts;
  const driver = new Driver(
    {
      identity: { clusterId: "test", nodeId: 1, incarnation: 1 },
      hardState: { term: 1, votedFor: 0, commit: 1 },
      snapshot: null,
      baseIndex: 0,
      baseTerm: 0,
      entries: [{ index: 1, term: 1, kind: "command", data: new Uint8Array() }],
    },
    DEFAULT_CORE_OPTIONS,
    { distanceEntries: 0, minLogBytes: 0, readBytes: 1024 },
    ports,
  );
  driver.applier.applied = 1;
  return driver;
}
