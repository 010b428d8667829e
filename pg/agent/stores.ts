import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { type Epoch, roleName, type SlotSettings } from "../cluster/mod.ts";
import type { ReplicationLogin, UpstreamConnection } from "../instance/mod.ts";
import {
  type DurableState,
  EMPTY_DURABLE_STATE,
  patchDurableState,
} from "../policy/mod.ts";
import { createScramVerifier } from "../protocol/mod.ts";
import type { AgentContext } from "./ports.ts";

const STATE_FILE = "agent.json";
const PROVEN_CONFIG_FILE = "proven_parameters.json";
const SERVER_FILES_FILE = "files.json";
const PASSWORD_FILE = "replication.json";
const PASSWORD_BYTES = 24;

/** The state that survives a restart. */
export interface WithDurable extends AgentContext {
  readonly durable: {
    saved: DurableState;
    /** Resolves when the pending save is done. */
    saving: Promise<void>;
  };
}

/** Creates `agent.durable`. */
export function createDurablePart(saved: DurableState): WithDurable["durable"] {
  return { saved, saving: Promise.resolve() };
}

/** Reads the agent's durable state. */
export async function loadDurableState(
  directory: string,
): Promise<DurableState> {
  const text = await readTextFileIfExists(join(directory, STATE_FILE));
  return text === null ? EMPTY_DURABLE_STATE : JSON.parse(text);
}

/**
 * Whether an agent has managed the data directory before, so that its content is pgraft's.
 *
 * @param directory The directory of the agent's durable state.
 */
export async function isManaged(directory: string): Promise<boolean> {
  const { incarnation, founding, pledge, adopted } = await loadDurableState(
    directory,
  );
  return incarnation !== null || founding > 0 || pledge > 0 || adopted !== "";
}

/** Writes the durable state with fsync, because the next action depends on it (R12, R15). */
export async function saveDurableState(
  directory: string,
  saved: DurableState,
): Promise<void> {
  await writePrivateFile(
    join(directory, STATE_FILE),
    `${JSON.stringify(saved)}\n`,
  );
}

/** Updates the durable state. Call it before acting on the change. */
export async function updateDurableState(
  agent: WithDurable,
  patch: Partial<DurableState>,
): Promise<void> {
  // One after the other: a job and the loop both save, and neither may undo the other's.
  const saving = agent.durable.saving.then(async () => {
    const saved = patchDurableState(agent.durable.saved, patch);
    await saveDurableState(agent.options.directory, saved);
    agent.durable.saved = saved;
  });
  agent.durable.saving = saving.catch(() => {});
  await saving;
}

/** Saves the data's epoch before any WAL of that epoch is written. */
export async function recordDataEpoch(
  agent: WithDurable,
  epoch: Epoch,
): Promise<void> {
  await updateDurableState(agent, {
    epoch,
    pledge: Math.max(agent.durable.saved.pledge, epoch),
  });
}

/** Parameters that a server has started with. */
export interface ProvenConfig {
  readonly version: number;
  readonly parameters: Readonly<Record<string, string>>;
}

/** Keeps the parameters that the server has started with. */
export async function saveProvenConfig(
  directory: string,
  proven: ProvenConfig,
): Promise<void> {
  await writePrivateFile(
    join(directory, PROVEN_CONFIG_FILE),
    `${JSON.stringify(proven)}\n`,
  );
}

/** Reads what {@linkcode saveProvenConfig} kept; null where there is nothing. */
export async function loadProvenConfig(
  directory: string,
): Promise<ProvenConfig | null> {
  const text = await readTextFileIfExists(join(directory, PROVEN_CONFIG_FILE));
  return text === null ? null : JSON.parse(text);
}

/** The variable settings in the server's files. */
export interface ServerFiles {
  readonly upstream: UpstreamConnection | null;
  readonly names: string;
  readonly hba: "closed" | "open";
  readonly slots: SlotSettings;
}

/**
 * Saves the rendered settings for an agent that takes over a running server. No fsync is needed: after a machine
 * crash the server starts with newly written files.
 */
export async function saveServerFiles(
  directory: string,
  files: ServerFiles,
): Promise<void> {
  await Deno.writeTextFile(
    join(directory, SERVER_FILES_FILE),
    JSON.stringify(files),
    {
      mode: 0o600,
    },
  );
}

/** Reads the file of {@linkcode saveServerFiles}; null if it is missing or invalid. */
export async function loadServerFiles(
  directory: string,
): Promise<ServerFiles | null> {
  try {
    return JSON.parse(
      await Deno.readTextFile(join(directory, SERVER_FILES_FILE)),
    );
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    if (error instanceof SyntaxError) return null;
    throw error;
  }
}

/** The password of this member's role, known only locally, and its verifier. */
interface MemberPassword {
  readonly password: string;
  readonly verifier: string;
}

/** The password of this member's replication role. */
export interface WithPassword extends AgentContext {
  readonly password: {
    current: MemberPassword;
    /** Whether an operator has requested a new password. */
    mustRotate: boolean;
  };
}

/** Creates `agent.password`. */
export function createPasswordPart(
  current: MemberPassword,
): WithPassword["password"] {
  return { current, mustRotate: false };
}

/** The login for streaming, cloning and rewinding. */
export function loginOf({ options, password }: WithPassword): ReplicationLogin {
  return {
    replicationUser: roleName(options.id),
    replicationPassword: password.current.password,
  };
}

/** Generates a password. It takes effect once it is saved and registered. */
function generateMemberPassword(): MemberPassword {
  const password = crypto.getRandomValues(new Uint8Array(PASSWORD_BYTES))
    .toHex();
  return { password, verifier: createScramVerifier(password) };
}

/** Reads this member's password, generating it on first use. */
export async function loadMemberPassword(
  directory: string,
): Promise<MemberPassword> {
  const text = await readTextFileIfExists(join(directory, PASSWORD_FILE));
  if (text !== null) return JSON.parse(text);
  const password = generateMemberPassword();
  await saveMemberPassword(directory, password);
  return password;
}

/** Keeps a password for the next start, too. */
async function saveMemberPassword(
  directory: string,
  password: MemberPassword,
): Promise<void> {
  await writePrivateFile(
    join(directory, PASSWORD_FILE),
    `${JSON.stringify(password)}\n`,
  );
}

/** Requests a new password at the next registration. */
export function requestPasswordRotation({ password }: WithPassword): void {
  password.mustRotate = true;
}

/** Registers a new password, then saves it. After a crash in between, the agent registers the old one again. */
export async function rotatePassword(
  { password, options }: WithPassword,
  register: (verifier: string) => Promise<unknown>,
): Promise<void> {
  const next = generateMemberPassword();
  await register(next.verifier);
  await saveMemberPassword(options.directory, next);
  password.current = next;
  password.mustRotate = false;
}
