import { createHash } from "node:crypto";
import { join } from "node:path";
import { type Lsn, present, randomHex, writePrivateFile } from "../../base/mod.ts";
import {
  applyArchiveCommand,
  type ArchiveCommand,
  type ArchiveResult,
  type ArchiveState,
  BACKUP_KEYS_FILE,
  type BackupKey,
  type KeyChange,
  missingKeys,
  NO_ARCHIVE,
  parseWalHistory,
  repositoryProblems,
  type WalArchive,
  type WalHistory,
  withKeys,
} from "../../pg/backup/archive/mod.ts";
import { type ClusterState, grantOf, siteOf } from "../../pg/cluster/mod.ts";
import { historyFileName, readControl, requireLsn, WAL_END_QUERY } from "../../pg/instance/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { LocalPostgres } from "../ha/postgres/local_postgres.ts";
import { CLUSTER, openEpochOf } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { checkSecretAccess, readFileIfThere } from "../platform/config/secret_file.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { type NodeMachine, valuePart } from "../platform/state/machine.ts";
import { configForBackups } from "./setup_state.ts";

/** How long a forced failover or a recovery waits for the target to say what it has. */
export const REACH_TIMEOUT_MS = 20_000;
const KEY_BYTES = 32;
export const KEY_ID_BYTES = 8;
/** Random digits have about 16 different ones. Fewer than this were typed or repeated. */
const MIN_DIFFERENT_DIGITS = 8;

/** The local PostgreSQL while it is the open primary, or streams in the open epoch. Its WAL is then that epoch's. */
export interface ServingInstance {
  readonly role: "primary" | "standby";
  readonly epoch: number;
  readonly systemId: string;
  readonly segmentBytes: number;
  readonly history: WalHistory;
}

/** One round of a loop. False if it needs a serving copy and found none: no event tells of one, so it keeps its timer. */
export type Step = () => Promise<void | boolean>;

/** The members that must see the target. */
export function archivingMembers({ members }: ClusterState): number[] {
  return [...members.values()].filter(({ leaving }) => !leaving).map(({ id }) => id);
}

/** Just after a major upgrade or its rollback, the state still has the archive of the other version. */
export function archiveOfDatabase(machine: NodeMachine): WalArchive | null {
  const { archive } = machine.get(ARCHIVE);
  return archive?.systemId === machine.get(CLUSTER).systemId ? archive : null;
}

/** A data member as all steps of the backup service see it: its PostgreSQL, and the archive's state. */
export class BackupMember {
  readonly node: LocalNode;
  #copy: ServingInstance | null = null;

  constructor(readonly ha: Ha, readonly local: LocalPostgres) {
    this.node = ha.node;
  }

  /** `[backup]`, as it is in force on this member. */
  get settings(): NodeConfig["backup"] {
    return configForBackups(this.node).backup;
  }

  state(): ArchiveState {
    return this.node.state(ARCHIVE);
  }

  /** Commits a command, or throws why it was refused. */
  async propose(command: ArchiveCommand): Promise<void> {
    this.node.signal.throwIfAborted();
    const result = await this.node.internal.propose(ARCHIVE, command);
    if (result.kind === "refused") throw new Error(result.why);
  }

  /** A member's role in an epoch, while that is open and the member serves. */
  roleIn(epoch: number, id = this.node.id): ServingInstance["role"] | null {
    const { phase } = this.ha.state();
    if (phase.kind !== "open" || phase.epoch !== epoch || this.ha.reports.isLost(id)) return null;
    const { primary, following } = this.ha.reports.report(id) ?? {};
    if (primary?.epoch === epoch && primary.open) return "primary";
    return following?.epoch === epoch && following.streaming ? "standby" : null;
  }

  /** Whether a whole site is not heard. A recovery there can detect this primary only through the archive (R48). */
  get isCutOff(): boolean {
    const { reports } = this.ha;
    const { members } = this.ha.state();
    return Map.groupBy(members.values(), siteOf).entries().some(([site, there]) =>
      site !== siteOf(members.get(this.node.id) ?? this.node.place) &&
      there.every(({ id }) => !reports.report(id) || reports.isLost(id))
    );
  }

  /** Describes the local copy; null while it does not serve. Files are read once per epoch. */
  async servingInstance(): Promise<ServingInstance | null> {
    const epoch = openEpochOf(this.node.machine);
    const role = this.roleIn(epoch);
    if (role === null) return null;
    if (this.#copy?.epoch === epoch) return this.#copy;
    const { timeline } = present(grantOf(this.ha.state(), epoch), "the open epoch's grant");
    const control = await readControl(this.node.config.postgresql.dataDir);
    // The first timeline, on which pg_upgrade begins again, has no history file.
    const history = parseWalHistory(
      timeline,
      timeline === 1 ? "" : await Deno.readTextFile(this.walPath(historyFileName(timeline))),
    );
    if (!control.ok || timeline > 1 && history.length < 2) return null;
    const { systemId, segmentBytes } = control.value;
    return this.#copy = { role, epoch, history, systemId, segmentBytes };
  }

  /** A step that runs while the local copy serves in a role. */
  step(role: "primary" | "any", run: (copy: ServingInstance) => Promise<void>): Step {
    return async () => {
      const copy = await this.servingInstance();
      if (copy === null) return false;
      if (role === "any" || role === copy.role) await run(copy);
      return true;
    };
  }

  walPath(...names: string[]): string {
    return join(this.node.config.postgresql.dataDir, "pg_wal", ...names);
  }

  /** Runs a short statement, on a connection that the agent does not wait for. */
  query<T>(text: string, ...params: string[]): Promise<T[]> {
    return this.local.instance.query(text, params, { connection: "waits" });
  }

  /** How far a copy has flushed or replayed the WAL of its epoch. */
  async walEnd({ epoch, role }: ServingInstance): Promise<Lsn> {
    const [row] = await this.query<{ lsn: string }>(WAL_END_QUERY);
    if (this.roleIn(epoch) === role) return requireLsn(row?.lsn);
    throw new Error(`This node no longer serves in epoch ${epoch}`);
  }

  /** This member's target, if all archiving members can use it; else null. */
  readyRepository(): Pick<WalArchive, "target" | "marker"> | null {
    const own = this.state().targets[this.node.id];
    const problems = repositoryProblems(this.state(), archivingMembers(this.ha.state()), (id) => this.node.nameOf(id));
    return own?.kind === "usable" && problems.length === 0 ? own : null;
  }
}

/** The keys that a node finds on its machine. */
export interface LocalKeys {
  /** From the file that the node keeps itself. */
  readonly kept: readonly BackupKey[];
  /** From `key_file`. */
  readonly given: readonly BackupKey[];
}

function keyOf(secret: string): BackupKey {
  const digest = createHash("sha256").update(`pgraft backup key ID ${secret}`);
  return { id: digest.digest("hex").slice(0, 2 * KEY_ID_BYTES), secret };
}

/** Makes a random key. */
export function generateBackupKey(): BackupKey {
  return keyOf(randomHex(KEY_BYTES));
}

/** Parses the text of a file with one key in each line, oldest first. */
export function parseBackupKeys(text: string, path: string): BackupKey[] {
  const secrets = new Set(text.trim().toLowerCase().split(/\s+/));
  return [...secrets].map((secret) => {
    if (/^[\da-f]{64}$/.test(secret) && new Set(secret).size >= MIN_DIFFERENT_DIGITS) return keyOf(secret);
    throw new Error(
      `Each line of ${path} must be a backup key, which is ${KEY_BYTES} random bytes in hexadecimal: ` +
        `use a copy of ${BACKUP_KEYS_FILE}, or make a new key with openssl rand -hex ${KEY_BYTES}`,
    );
  });
}

export async function readStoredKeys(directory: string): Promise<BackupKey[]> {
  const path = join(directory, BACKUP_KEYS_FILE);
  const text = await readFileIfThere(path);
  return text === null ? [] : parseBackupKeys(text, path);
}

export async function readConfiguredKeys(keyFile: string | null): Promise<BackupKey[]> {
  if (keyFile === null) return [];
  await checkSecretAccess(keyFile);
  return parseBackupKeys(await Deno.readTextFile(keyFile), keyFile);
}

/** Reads the keys on a node's machine. */
export async function readLocalKeys({ node, backup: { keyFile } }: NodeConfig): Promise<LocalKeys> {
  return { kept: await readStoredKeys(node.dataDir), given: await readConfiguredKeys(keyFile) };
}

/** The keys with which a restore on this machine reads the archive, oldest first. */
export async function readRestoreKeys(config: NodeConfig): Promise<BackupKey[]> {
  const { kept, given } = await readLocalKeys(config);
  return withKeys(kept, given, { replaces: true });
}

/** What gives a cluster the local keys that it lacks. */
export function changesForLocalKeys(ring: readonly BackupKey[], { kept, given }: LocalKeys): KeyChange[] {
  return [{ keys: kept, replaces: false }, { keys: given, replaces: true }].filter(({ keys }) =>
    missingKeys(ring, keys).length > 0
  ).map((change) => ({ type: "keys", atMs: Date.now(), ...change }));
}

/** Writes keys to a node's file, where a restore finds them without a cluster. A key that is there is never dropped. */
export async function storeKeys(directory: string, ring: readonly BackupKey[]): Promise<void> {
  const kept = await readStoredKeys(directory);
  // A node that replays its log knows less than its file, and must not put an old key last.
  if (missingKeys(kept, ring).length === 0) return;
  await writePrivateFile(
    join(directory, BACKUP_KEYS_FILE),
    withKeys(ring, kept, { replaces: false }).map(({ secret }) => `${secret}\n`).join(""),
  );
}

/** How far WAL is archived, and the base backups. */
export const ARCHIVE = valuePart<ArchiveState, ArchiveCommand, ArchiveResult>({
  id: 10,
  name: "archive",
  empty: NO_ARCHIVE,
  apply: (state, command, { index, machine }) =>
    applyArchiveCommand(state, command, { index, openEpoch: openEpochOf(machine) }),
});
