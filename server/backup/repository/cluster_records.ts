/**
 * The configuration and the API tokens over time, in an archive's folder `cluster`. Each record is whole, and numbered,
 * so that a lost one is noticed. Nothing would show the loss of the newest, so each is stored twice.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import { present } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  createJsonObject,
  damageOf,
  isEncrypting,
  nullIfDamaged,
  type ObjectStore,
  type Ownership,
  readAnyCopy,
  readJsonObject,
} from "../../../pg/backup/archive/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import { type NamedToken, TOKENS } from "../../platform/tokens.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import type { RepositoryMonitor } from "./verification.ts";

const FOLDER = "cluster";
const COPIES = ["a", "b"];
const NUMBER_DIGITS = 10;
const CHECK_INTERVAL_MS = 3_600_000;

/** What holds from a time on. It has no secret of the cluster, and of a token only the hash. */
export interface ClusterRecord {
  readonly atMs: number;
  readonly config: Pick<ConfigVersion, "version" | "parameters" | "hba" | "cluster">;
  /** Some may have been made after `atMs`. */
  readonly tokens: readonly NamedToken[];
  readonly encrypts: boolean;
}

/** The replicated state that records are made from. */
export interface RecordedState extends Pick<ClusterRecord, "tokens" | "encrypts"> {
  /** Oldest first. */
  readonly configs: readonly ConfigVersion[];
}

/** What an archive knows about the cluster at a time. */
export interface ClusterPast {
  /** Null if it is lost or can't be read. */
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

function keysOf({ number, atMs }: Omit<ListedRecord, "keys">): string[] {
  return COPIES.map((copy) => `${FOLDER}/${String(number).padStart(NUMBER_DIGITS, "0")}-${atMs}.${copy}`);
}

async function listRecords(store: ObjectStore): Promise<ListedRecord[]> {
  const names = (await store.list(FOLDER)).filter((name) => /^\d+-\d+\.\w$/.test(name));
  return [...Map.groupBy(names, (name) => name.slice(0, name.indexOf(".")))].map(([stem, copies]) => {
    const [number, atMs] = stem.split("-");
    return { number: Number(number), atMs: Number(atMs), keys: copies.map((name) => `${FOLDER}/${name}`) };
  });
}

/** Throws {@linkcode ArchiveDamage} if no copy can be trusted. */
function readRecord(store: ObjectStore, { keys }: ListedRecord): Promise<ClusterRecord> {
  return readAnyCopy(keys, (key) => readJsonObject<ClusterRecord>(store, key));
}

async function readIfIntact(store: ObjectStore, listed: ListedRecord | undefined): Promise<ClusterRecord | null> {
  return listed ? await readRecord(store, listed).catch(nullIfDamaged) : null;
}

/** A copy must not write to the archive of the cluster that it came from, and those commands may hold credentials. */
export function withoutArchiving(parameters: ConfigVersion["parameters"]): ConfigVersion["parameters"] {
  return Object.fromEntries(Object.entries(parameters).filter(([name]) => !name.startsWith("archive_")));
}

function recordedConfig({ version, parameters, hba, cluster }: ConfigVersion): ClusterRecord["config"] {
  return { version, parameters: withoutArchiving(parameters), hba, cluster };
}

/** A version and a new token have their times, also if the target was away. A revocation counts from its record. */
function recordsAfter(
  last: ClusterRecord | null,
  { configs, tokens, encrypts }: RecordedState,
  nowMs: number,
): ClusterRecord[] {
  const made = tokens.filter(({ hash }) => !last?.tokens.some((one) => one.hash === hash));
  const all = [...last?.tokens ?? [], ...made];
  const records: ClusterRecord[] = configs.filter(({ version }) => version > (last?.config.version ?? 0)).map((
    config,
  ) => ({
    atMs: config.atMs,
    config: recordedConfig(config),
    tokens: all,
    encrypts,
  }));
  const madeAtMs = Math.min(...made.map(({ createdAtMs }) => createdAtMs));
  if (last && madeAtMs < (records[0]?.atMs ?? Infinity)) records.unshift({ ...last, atMs: madeAtMs, tokens: all });
  const now = { config: recordedConfig(present(configs.at(-1), "a configuration")), tokens, encrypts };
  const reached = records.at(-1) ?? last;
  return isDeepStrictEqual(reached, { ...now, atMs: reached?.atMs }) ? records : [...records, { ...now, atMs: nowMs }];
}

/**
 * Brings the records up to date, replaces lost copies, and removes what ended before `neededFromMs`.
 *
 * @param readState Is called after the target was read. It must not return an outdated state.
 */
export async function updateClusterRecords(
  store: ObjectStore,
  readState: () => Promise<RecordedState>,
  { neededFromMs, nowMs }: { readonly neededFromMs: number; readonly nowMs: number },
): Promise<void> {
  const listed = await listRecords(store);
  const last = await readIfIntact(store, listed.at(-1));
  const state = await readState();
  const isNeeded = (at: number, all: readonly { atMs: number }[]): boolean =>
    (all[at + 1]?.atMs ?? Infinity) > neededFromMs;
  // After a record that can't be read, as after a change of the key, it is unknown which versions are there.
  const configs = last === null && listed.length > 0
    ? state.configs.slice(-1)
    : state.configs.filter((_, at, all) => isNeeded(at, all));
  let { number = 0, atMs = 0 } = listed.at(-1) ?? {};
  for (const record of recordsAfter(last, { ...state, configs }, nowMs)) {
    // The times come from the clocks of several members.
    atMs = Math.max(atMs, last === null && listed.length > 0 ? nowMs : record.atMs);
    for (const key of keysOf({ number: ++number, atMs })) {
      await createJsonObject(store, key, { ...record, atMs });
    }
  }
  for (const [at, one] of listed.entries()) {
    if (!isNeeded(at, listed)) {
      for (const key of one.keys) await store.remove(key);
      continue;
    }
    for (const key of keysOf(one).filter((key) => !one.keys.includes(key))) {
      const record = await readIfIntact(store, one);
      if (record) await createJsonObject(store, key, record);
    }
  }
}

/** Reads what was in force at a time. */
export async function readClusterPast(store: ObjectStore, atMs: number): Promise<ClusterPast> {
  const listed = await listRecords(store);
  const newest = await readIfIntact(store, listed.at(-1));
  const at = listed.findLastIndex((one) => one.atMs <= atMs);
  const [chosen, next] = [listed[at], listed[at + 1]];
  if (!chosen) return { record: null, newest, doubts: ["The archive lacks the cluster's record of that time"] };
  const record = await readRecord(store, chosen).catch(damageOf);
  if (record instanceof ArchiveDamage) return { record: null, newest, doubts: [record.message] };
  // A token replaces an earlier one of its name.
  const made = record.tokens.filter(({ createdAtMs }) => createdAtMs <= atMs);
  const tokens = [...new Map(made.map((token) => [token.name, token])).values()];
  const doubts = next && next.number > chosen.number + 1
    ? [`The archive has lost a change of the configuration or the tokens after ${new Date(chosen.atMs).toISOString()}`]
    : [];
  return { record: { ...record, tokens }, newest, doubts };
}

/** The primary's step. While nothing changes, it goes to the target once an hour. */
export class ClusterRecorder {
  /** What the last update was made from. */
  #recorded: readonly unknown[] = [];
  #dueMs = 0;

  constructor(
    private readonly member: BackupMember,
    private readonly targets: RepositoryMonitor,
    private readonly ownership: Ownership,
  ) {}

  async run({ epoch }: ServingInstance): Promise<void> {
    const { ha, node } = this.member;
    const { archive, keys } = this.member.state();
    if (archive?.epoch !== epoch) return;
    const { configs, encrypts } = this.#state();
    const inputs = [archive.id, epoch, keys.at(-1)?.id, configs, node.state(TOKENS), encrypts];
    if (node.clock.nowMs() < this.#dueMs && inputs.every((one, at) => one === this.#recorded[at])) return;
    const target = await this.targets.require(archive);
    await this.ownership.requireForUpload(archive);
    const starts = archive.backups.map(({ startedAtMs }) => startedAtMs);
    await updateClusterRecords(target.archive(archive.id), () => ha.confirm().then(() => this.#state()), {
      neededFromMs: starts.length > 0 ? Math.min(...starts) : archive.beganAtMs,
      nowMs: Date.now(),
    });
    await target.confirm();
    this.#recorded = inputs;
    this.#dueMs = node.clock.nowMs() + CHECK_INTERVAL_MS;
  }

  #state(): RecordedState {
    const { ha, node } = this.member;
    return {
      configs: ha.state().configs,
      tokens: [...node.state(TOKENS).values()].filter(({ isSession }) => !isSession),
      encrypts: isEncrypting(this.member.state(), archivingMembers(ha.state())),
    };
  }
}
