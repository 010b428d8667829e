import { assertEquals, assertThrows } from "@std/assert";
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

/** A machine whose snapshots are a generator, which copies nothing before it is asked to. */
function lazyMachine(state: number[]): RaftStateMachine {
  return {
    ...createCounterMachine(),
    *createSnapshot(): Iterable<Uint8Array> {
      const copy = [...state];
      for (const value of copy) yield new Uint8Array([value]);
    },
  };
}

/** Starts a snapshot on a blocked disk. The returned function unblocks it, and returns each frame's last byte. */
function beginSnapshot(machine: RaftStateMachine): () => unknown[] {
  const written: unknown[] = [];
  let open = (): void => {};
  const writer: DiskSnapshotWriter = {
    write(data, done): void {
      written.push(data.at(-1));
      done(null);
    },
    commit: () => written.push("committed"),
    abort: () => {},
  };
  const disk: Pick<DriverDisk, "beginSnapshot"> = { beginSnapshot: (_meta, done) => open = () => done(writer) };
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
  driver.snapshots.take();
  return () => {
    open();
    return written;
  };
}

Deno.test("Snapshots.take() captures the state at once, also from a generator", () => {
  const state = [1, 2];
  const finish = beginSnapshot(lazyMachine(state));

  state[0] = 9;
  state.push(9);

  assertEquals(finish(), [1, 2, "committed"]);
});

Deno.test("Snapshots.take() writes an empty snapshot", () => {
  assertEquals(beginSnapshot(lazyMachine([]))(), ["committed"]);
});

Deno.test("callStateMachine() wraps an exception in an apply_failed error that names the entry", async (t) => {
  const error = assertThrows(() =>
    callStateMachine("on entry 7", () => {
      throw new Error("division by zero");
    }), RaftError);
  assertEquals(error.code, "apply_failed");
  await assertWording(t, error.message);
});
