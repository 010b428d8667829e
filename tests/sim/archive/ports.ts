import { Buffer } from "node:buffer";
import {
  applyArchiveCommand,
  type ArchiveCommand,
  NotOwner,
  type ObjectStore,
  Ownership,
} from "../../../pg/backup/archive/mod.ts";
import { chance, randomBetween, schedule, traceLine, Violation } from "../raft/mod.ts";
import { type ArchiveProcess, type ArchiveSim, committedArchive, noteArchiveEvent } from "./model.ts";

const DELAY_MS = { usual: 80, slow: 5000, afterFailure: 20_000 };

/** A failure that the code must live with. */
export class InjectedFault extends Error {
  override readonly name = "InjectedFault";
}

/** What a member's steps work with. Nothing settles once its process is dead. */
export interface ArchivePorts {
  readonly sim: ArchiveSim;
  readonly process: ArchiveProcess;
  readonly store: ObjectStore;
  readonly ownership: Ownership;
  sleep(delayMs: number): Promise<void>;
  propose(command: ArchiveCommand): Promise<void>;
}

function storeBehind(
  { world, objects, written, changedKeys, errors }: ArchiveSim,
  call: <T>(effect: () => T) => Promise<T>,
): ObjectStore {
  return {
    create: (key, bytes) =>
      call(() => {
        // Two clusters compete for a claim with different nonces.
        if (!key.startsWith("claims/") && Buffer.compare(written.get(key) ?? bytes, bytes) !== 0) {
          errors.push(new Violation(`The key ${key} gets a second content`));
        }
        if (objects.has(key)) return "exists";
        traceLine(world, () => `create ${key}`);
        changedKeys.push(key);
        written.set(key, bytes);
        objects.set(key, bytes);
        return "created";
      }),
    read: (key) => call(() => objects.get(key) ?? null),
    list: (folder) =>
      call(() =>
        [...objects.keys()].filter((key) => key[folder.length] === "/" && key.startsWith(folder)).map((key) =>
          key.slice(folder.length + 1)
        ).sort()
      ),
    remove: (key) =>
      call(() => {
        if (!objects.delete(key)) return;
        changedKeys.push(key);
        traceLine(world, () => `remove ${key}`);
      }),
  };
}

/** The target without delays and faults. */
export function faultlessStore(sim: ArchiveSim): ObjectStore {
  return storeBehind(sim, (effect) => Promise.resolve(effect()));
}

/** Applies a command at once. Returns false if it is refused. */
export function commitArchiveCommand(sim: ArchiveSim, command: ArchiveCommand): boolean {
  const { state, result } = applyArchiveCommand(sim.state, command, { index: ++sim.index, openEpoch: sim.openEpoch });
  sim.state = state;
  noteArchiveEvent(sim, result.kind === "done" ? command.type : "refused", command);
  for (const process of sim.processes) {
    if (process.status === "connected") process.view = committedArchive(sim);
  }
  return result.kind === "done";
}

/** Connects a process to the target and the log. */
export function createArchivePorts(sim: ArchiveSim, process: ArchiveProcess): ArchivePorts {
  const { world } = sim;
  const sleep = (delayMs: number): Promise<void> =>
    new Promise((resolve) =>
      schedule(world, delayMs, () => {
        if (process.status !== "dead") resolve();
      })
    );
  const delayMs = (): number => randomBetween(world, 1, chance(world, sim.faultRate) ? DELAY_MS.slow : DELAY_MS.usual);

  /** A call takes effect even if its caller has died, and a failed one may do so much later. */
  async function call<T>(effect: () => T, isAway: boolean): Promise<T> {
    if (isAway || chance(world, sim.faultRate)) {
      if (!isAway && chance(world, 0.6)) {
        const lateMs = chance(world, 0.5) ? 0 : randomBetween(world, 0, DELAY_MS.afterFailure);
        schedule(world, lateMs, effect);
      }
      await sleep(delayMs());
      throw new InjectedFault("The call has failed");
    }
    const result = await new Promise<T>((resolve) => schedule(world, delayMs(), () => resolve(effect())));
    await sleep(delayMs());
    return result;
  }

  async function propose(command: ArchiveCommand): Promise<void> {
    const isDone = await call(() => commitArchiveCommand(sim, command), false);
    if (!isDone || process.status === "cut_off") throw new InjectedFault("The proposal has failed");
  }

  const store = storeBehind(sim, (effect) => call(effect, world.nowMs < sim.outageUntilMs));
  const ownership = new Ownership({
    nowMs: () => world.nowMs,
    randomNonce: () => Math.floor(randomBetween(world, 2 ** 28, 2 ** 32)).toString(16),
    archive: () => process.view,
    propose,
    openStore: () => Promise.resolve(store),
    confirmRepository: () => Promise.resolve(),
  });
  return { sim, process, sleep, store, ownership, propose };
}

/** Rethrows all but the failures that faults cause. */
export function ignoreInjectedFault(error: unknown): void {
  if (!(error instanceof InjectedFault || error instanceof NotOwner)) throw error;
}
