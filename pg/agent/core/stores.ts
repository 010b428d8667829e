/**
 * Stores the agent's durable state and its replication password, as two JSON files in the agent's directory.
 *
 * The state includes the pledge. If a restart lost it, a standby could reconnect to a deposed primary and confirm its
 * commits (R15).
 *
 * @module
 */
import { dirname } from "node:path";
import { Mutex, randomHex, syncPath } from "../../../base/mod.ts";
import type { Epoch } from "../../cluster/mod.ts";
import { type DurableState, EMPTY_DURABLE_STATE, patchDurableState } from "../../policy/mod.ts";
import { createScramVerifier } from "../../protocol/mod.ts";
import { type AgentHost, localMachine } from "./machine.ts";

export const STATE_FILE = "agent.json";
export const PASSWORD_FILE = "replication.json";
const PASSWORD_BYTES = 24;

/** The password of this member's role, known only locally, and its verifier. */
interface MemberPassword {
  readonly password: string;
  readonly verifier: string;
}

function generatePassword(): MemberPassword {
  const password = randomHex(PASSWORD_BYTES);
  return { password, verifier: createScramVerifier(password) };
}

/** What an agent keeps across restarts: its pledge, the identity of its data directory, and its password. */
export class Store {
  #saved: DurableState;
  #password: MemberPassword;
  readonly #saving = new Mutex();

  constructor(private readonly machine: AgentHost, saved: DurableState, password: MemberPassword) {
    this.#saved = saved;
    this.#password = password;
  }

  /** Loads the files of an earlier run. The first run generates the password. */
  static async open(machine: AgentHost): Promise<Store> {
    await machine.makeDirectory();
    const existing = await machine.load<MemberPassword>(PASSWORD_FILE);
    const password = existing ?? generatePassword();
    if (!existing) await machine.save(PASSWORD_FILE, password);
    return new Store(machine, await machine.load(STATE_FILE) ?? EMPTY_DURABLE_STATE, password);
  }

  /** The state as it is on disk. An update replaces the object, and only after the file is synced. */
  get saved(): DurableState {
    return this.#saved;
  }

  get password(): MemberPassword {
    return this.#password;
  }

  /** Resolves once the change is synced to disk. Await it before acting on the change or reporting it. */
  async update(patch: Partial<DurableState>): Promise<void> {
    // Updates are serialized: a job and the loop both save, and neither may undo the other's change.
    await this.#saving.run(async () => {
      const saved = patchDurableState(this.#saved, patch);
      await this.machine.save(STATE_FILE, saved);
      this.#saved = saved;
    });
  }

  /** Saves the data's epoch, and a pledge to it, before any WAL of that epoch is written or received. */
  async enterEpoch(epoch: Epoch, patch: Partial<DurableState> = {}): Promise<void> {
    await this.update({ epoch, pledge: Math.max(this.#saved.pledge, epoch), ...patch });
  }

  /** Registers a new password, then saves it. After a crash in between, the agent registers the old one again. */
  async rotatePassword(register: (verifier: string) => Promise<unknown>): Promise<void> {
    const next = generatePassword();
    await register(next.verifier);
    await this.machine.save(PASSWORD_FILE, next);
    this.#password = next;
  }
}

/** Reads the durable state of the agent that uses a directory. */
export async function loadDurableState(directory: string): Promise<DurableState> {
  return await localMachine(directory).load(STATE_FILE) ?? EMPTY_DURABLE_STATE;
}

/** Whether an agent has managed the data directory before, so that its content is pgraft's. */
export async function isManaged(directory: string): Promise<boolean> {
  const { incarnation, bootstrapAttempt, pledge, adopted } = await loadDurableState(directory);
  return incarnation !== null || bootstrapAttempt > 0 || pledge > 0 || adopted !== "";
}

/** Creates the durable state for an existing data directory, before the node's agent first starts. */
export async function createDurableState(directory: string, state: Partial<DurableState>): Promise<void> {
  const machine = localMachine(directory);
  await machine.makeDirectory();
  await syncPath(dirname(directory));
  await machine.save(STATE_FILE, patchDurableState(EMPTY_DURABLE_STATE, state));
}
