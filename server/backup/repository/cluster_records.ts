/**
 * The history of the cluster's configuration and API tokens, stored in an archive's `cluster` folder. These live in the
 * Raft log rather than in PostgreSQL, so a point-in-time restore needs them separately.
 *
 * Each record is a full snapshot. Records are numbered, so a lost one is noticed. The loss of the newest would not be,
 * so each is stored twice.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import { present } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  CLUSTER_RECORDS_FOLDER,
  createJsonObject,
  damageOf,
  nullIfDamaged,
  type ObjectStore,
  readAnyCopy,
  readJsonObject,
} from "../../../pg/backup/archive/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import type { NamedToken } from "../../platform/tokens.ts";

const COPIES = ["a", "b"];
const NUMBER_DIGITS = 10;

/** The cluster's state from `atMs` on. It contains no cluster secret, and only the hashes of tokens. */
export interface ClusterRecord {
  readonly atMs: number;
  readonly config: Pick<ConfigVersion, "version" | "parameters" | "hba" | "cluster">;
  /** Some may have been created after `atMs`. */
  readonly tokens: readonly NamedToken[];
  readonly encrypts: boolean;
}

/** The replicated state that records are created from. */
export interface RecordedState extends Pick<ClusterRecord, "tokens" | "encrypts"> {
  /** Oldest first. */
  readonly configs: readonly ConfigVersion[];
}

/** What an archive knows about the cluster at a time. */
export interface ClusterPast {
  /** The record that applied at that time. Null if it is missing or damaged. */
  readonly record: ClusterRecord | null;
  readonly newest: ClusterRecord | null;
  /** Why the record may not be the right one. */
  readonly doubts: readonly string[];
}

interface ListedRecord {
  readonly number: number;
  readonly atMs: number;
  /** The keys of the copies that are there. */
  readonly keys: readonly string[];
}

/** Returns the keys of both copies of a record, such as `cluster/0000000007-1700000000000.a` and `.b`. */
function keysOf({ number, atMs }: Omit<ListedRecord, "keys">): string[] {
  return COPIES.map((copy) =>
    `${CLUSTER_RECORDS_FOLDER}/${String(number).padStart(NUMBER_DIGITS, "0")}-${atMs}.${copy}`
  );
}

/** Lists the records, oldest first: the store sorts by name, and the numbers are zero-padded. */
async function listRecords(store: ObjectStore): Promise<ListedRecord[]> {
  const names = (await store.list(CLUSTER_RECORDS_FOLDER)).filter((name) => /^\d+-\d+\.\w$/.test(name));
  const copiesByStem = Map.groupBy(names, (name) => name.slice(0, name.indexOf(".")));
  return [...copiesByStem].map(([stem, copies]) => {
    const [number, atMs] = stem.split("-");
    return {
      number: Number(number),
      atMs: Number(atMs),
      keys: copies.map((name) => `${CLUSTER_RECORDS_FOLDER}/${name}`),
    };
  });
}

/** Throws {@linkcode ArchiveDamage} if no copy can be trusted. */
function readRecord(store: ObjectStore, { keys }: ListedRecord): Promise<ClusterRecord> {
  return readAnyCopy(keys, (key) => readJsonObject<ClusterRecord>(store, key));
}

async function readIfIntact(store: ObjectStore, listed: ListedRecord | undefined): Promise<ClusterRecord | null> {
  return listed ? await readRecord(store, listed).catch(nullIfDamaged) : null;
}

/** Drops the `archive_*` parameters. They may hold credentials, and a restored cluster must not reuse that archive. */
export function withoutArchiving(parameters: ConfigVersion["parameters"]): ConfigVersion["parameters"] {
  return Object.fromEntries(Object.entries(parameters).filter(([name]) => !name.startsWith("archive_")));
}

function recordedConfig({ version, parameters, hba, cluster }: ConfigVersion): ClusterRecord["config"] {
  return { version, parameters: withoutArchiving(parameters), hba, cluster };
}

/**
 * Returns the records that lead from `last` to the current state. Configuration versions and new tokens carry their own
 * times, which stay accurate after an outage of the repository. A revocation has none, and is dated `nowMs`.
 */
function recordsAfter(
  last: ClusterRecord | null,
  { configs, tokens, encrypts }: RecordedState,
  nowMs: number,
): ClusterRecord[] {
  const recordedTokens = last?.tokens ?? [];
  const newTokens = tokens.filter(({ hash }) => !recordedTokens.some((token) => token.hash === hash));
  const allTokens = [...recordedTokens, ...newTokens];
  const records: ClusterRecord[] = configs
    .filter(({ version }) => version > (last?.config.version ?? 0))
    .map((config) => ({ atMs: config.atMs, config: recordedConfig(config), tokens: allTokens, encrypts }));

  // Tokens created before the first new configuration need a record of their own.
  const firstTokenAtMs = Math.min(...newTokens.map(({ createdAtMs }) => createdAtMs));
  const [firstRecord] = records;
  const isTokenFirst = newTokens.length > 0 && (firstRecord === undefined || firstTokenAtMs < firstRecord.atMs);
  if (last && isTokenFirst) {
    records.unshift({ ...last, atMs: firstTokenAtMs, tokens: allTokens });
  }

  // The records so far only add tokens. A final one captures any remaining difference, such as a revocation.
  const current = { config: recordedConfig(present(configs.at(-1), "a configuration")), tokens, encrypts };
  const newest = records.at(-1) ?? last;
  const isUpToDate = newest !== null && isDeepStrictEqual(newest, { ...current, atMs: newest.atMs });
  if (!isUpToDate) records.push({ ...current, atMs: nowMs });
  return records;
}

/**
 * Brings the records up to date, replaces lost copies, and removes what ended before `neededFromMs`.
 *
 * @param readState Is called after the repository was read. It must not return an outdated state.
 */
export async function updateClusterRecords(
  store: ObjectStore,
  readState: () => Promise<RecordedState>,
  { neededFromMs, nowMs }: { readonly neededFromMs: number; readonly nowMs: number },
): Promise<void> {
  const listed = await listRecords(store);
  const last = await readIfIntact(store, listed.at(-1));
  const state = await readState();

  // If the last record is unreadable, as after a key rotation, it is unknown which versions are recorded. The history
  // then restarts from the current state.
  const isRestart = last === null && listed.length > 0;
  const configs = isRestart ? state.configs.slice(-1) : inEffectSince(state.configs, neededFromMs);
  const records = recordsAfter(last, { ...state, configs }, nowMs);
  const dated = isRestart ? records.map((record) => ({ ...record, atMs: nowMs })) : records;
  await appendRecords(store, listed, dated);

  const needed = new Set(inEffectSince(listed, neededFromMs));
  for (const entry of listed) {
    if (needed.has(entry)) {
      await replaceLostCopies(store, entry);
    } else {
      for (const key of entry.keys) await store.remove(key);
    }
  }
}

/** Returns the entries of a history that applied at `fromMs` or later. Each applies until the next one begins. */
function inEffectSince<T extends { readonly atMs: number }>(history: readonly T[], fromMs: number): T[] {
  return history.filter((_, index) => {
    const next = history[index + 1];
    return next === undefined || next.atMs > fromMs;
  });
}

async function appendRecords(
  store: ObjectStore,
  existing: readonly ListedRecord[],
  records: readonly ClusterRecord[],
): Promise<void> {
  let { number, atMs } = existing.at(-1) ?? { number: 0, atMs: 0 };
  for (const record of records) {
    number += 1;
    // The times come from the clocks of several nodes, and must not go backwards.
    atMs = Math.max(atMs, record.atMs);
    for (const key of keysOf({ number, atMs })) await createJsonObject(store, key, { ...record, atMs });
  }
}

/** Rewrites missing copies from an intact one. If there is none, a restore that needs the record reports the damage. */
async function replaceLostCopies(store: ObjectStore, entry: ListedRecord): Promise<void> {
  const lostKeys = keysOf(entry).filter((key) => !entry.keys.includes(key));
  for (const key of lostKeys) {
    const record = await readIfIntact(store, entry);
    if (record) await createJsonObject(store, key, record);
  }
}

/** Reads the configuration and tokens that were in effect at a time. Pass `Infinity` for the latest. */
export async function readClusterPast(store: ObjectStore, atMs: number): Promise<ClusterPast> {
  const listed = await listRecords(store);
  const newest = await readIfIntact(store, listed.at(-1));
  const index = listed.findLastIndex((entry) => entry.atMs <= atMs);
  const chosen = listed[index];
  const next = listed[index + 1];
  if (!chosen) {
    return { record: null, newest, doubts: ["The cluster configuration for that time is missing from the archive"] };
  }
  const record = await readRecord(store, chosen).catch(damageOf);
  if (record instanceof ArchiveDamage) return { record: null, newest, doubts: [record.message] };

  // A token replaces an earlier one of its name.
  const existing = record.tokens.filter(({ createdAtMs }) => createdAtMs <= atMs);
  const tokens = [...new Map(existing.map((token) => [token.name, token])).values()];
  // A skipped number is a lost record, which may have taken effect before the requested time.
  const isSuccessorLost = next !== undefined && next.number > chosen.number + 1;
  const doubts = isSuccessorLost
    ? [`A configuration or API token change after ${new Date(chosen.atMs).toISOString()} is missing from the archive`]
    : [];
  return { record: { ...record, tokens }, newest, doubts };
}
