import { dirname, join } from "node:path";
import * as v from "valibot";
import { nullIfMissing, pathExists, readTextFileIfExists, removeIfThere, writePrivateFile } from "../../../base/mod.ts";
import { dataDirParentProblem, findBinaries } from "../../../pg/instance/mod.ts";
import { refuseSyncRace, validatePostgresSettings } from "../../ha/local_postgres.ts";
import { checkPortsAvailable, nodeAccount } from "../../members/host_checks.ts";
import { INIT_FILES, prepareDataDirectory } from "../../members/init.ts";
import { withoutUnmadeTls } from "../../members/secret.ts";
import { loadConfiguration } from "../../platform/config/load.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { loadSettingTexts } from "../../platform/config/report.ts";
import { readFileIfThere } from "../../platform/config/secret_file.ts";
import { DEFAULT_CONFIG_FILE } from "../../platform/config/sources.ts";
import { createConfigFiles, makeConfigDirectory } from "../../platform/os/root_files.ts";
import {
  effectivePatroniKeys,
  flattenPatroniKeys,
  formatImported,
  importHba,
  importParameters,
  importPatroniNode,
  keysBelow,
  mergeImported,
  type PatroniKeys,
} from "../import.ts";
import {
  continueAs,
  type MemberSurvey,
  requireValidConfig,
  type StepInput,
  type StepOutput,
  TAKEOVER_DECISION,
  TAKEOVER_RECORD,
  type TakeoverRecord,
  waitOnMember,
} from "./machine.ts";
import { findPatroniService, inspectOwnService, LocalPatroni } from "./patroni.ts";

/** A standby must replay its backlog while the primary is down. */
const MAX_BACKLOG_BYTES = 256 * 1024 * 1024;
const DIRECTORY = dirname(DEFAULT_CONFIG_FILE);
const RECORD = "adoption.json";
const DECISION = "adoption_decision.json";
/** In the order of their removal. */
const FILES = [INIT_FILES.config, INIT_FILES.secret, DECISION, RECORD];

/** These are carried over under other names, or matter only to Patroni. A note on them would be noise. */
const PATRONIS_PARAMETERS =
  /^(listen_addresses|port|cluster_name|data_directory|(hba|ident|external_pid)_file|hot_standby|wal_log_hints|primary_\w+|recovery_target\w*|synchronous_standby_names)$/;

const FACTS = v.object({
  is_primary: v.boolean(),
  system_id: v.string(),
  superuser: v.string(),
  hba_file: v.string(),
  config_file: v.string(),
  is_following: v.boolean(),
  parameters: v.record(v.string(), v.string()),
  slots: v.array(v.string()),
  idle_slots: v.array(v.string()),
});

/** What ALTER SYSTEM has set stays in each member's postgresql.auto.conf. */
const FACTS_SQL = `
select pg_catalog.row_to_json(facts) from (select
  not pg_catalog.pg_is_in_recovery() as is_primary,
  (select system_identifier::pg_catalog.text from pg_catalog.pg_control_system()) as system_id,
  session_user as superuser,
  pg_catalog.current_setting('hba_file') as hba_file,
  pg_catalog.current_setting('config_file') as config_file,
  exists (select from pg_catalog.pg_stat_wal_receiver where status = 'streaming'
    and latest_end_lsn - pg_catalog.pg_last_wal_replay_lsn() < ${MAX_BACKLOG_BYTES}
    and pg_catalog.current_setting('recovery_min_apply_delay') = '0'
    and case when pg_catalog.pg_is_in_recovery() then not pg_catalog.pg_is_wal_replay_paused() end) as is_following,
  (select pg_catalog.json_object_agg(pg_catalog.lower(name), setting order by seqno) from pg_catalog.pg_file_settings
    where name is not null and sourcefile not like '%/postgresql.auto.conf') as parameters,
  array(select slot_name from pg_catalog.pg_replication_slots where not temporary) as slots,
  array(select slot_name from pg_catalog.pg_replication_slots where slot_type = 'physical' and not active) as idle_slots
) as facts`;

/** The slot that Patroni keeps for a member. */
export function patroniSlotName(member: string): string {
  const escape = (character: string): string => `u${String(character.codePointAt(0)).padStart(4, "0")}`;
  return member.toLowerCase().replaceAll(/[-.]/g, "_").replaceAll(/[^a-z0-9_]/gu, escape).slice(0, 63);
}

/** Asks the running server about itself. */
export async function readServerFacts(local: LocalPatroni): Promise<v.InferOutput<typeof FACTS>> {
  return v.parse(FACTS, JSON.parse(await local.query(FACTS_SQL)));
}

/** Patroni lists no member that is down, but version 4 keeps its slot for a while. */
function absenceProblems(keys: PatroniKeys, idleSlots: readonly string[]): string[] {
  const isDeclared = (slot: string): boolean =>
    keys.has(`slots.${slot}.type`) || (keys.get("ignore_slots") ?? "").split("\n").includes(`name=${slot}`);
  return idleSlots.filter((slot) => !isDeclared(slot)).map((slot) =>
    `The idle slot ${slot} may be that of a member that is down: start that member. If it is gone for good, run ` +
    `patronictl edit-config -s member_slots_ttl=0; if the slot is yours, -s slots.${slot}.type=physical`
  );
}

/** Looks at this machine's Patroni and PostgreSQL. Changes nothing. */
export async function surveyMember({ service }: StepInput<"survey">): Promise<MemberSurvey> {
  await refuseEarlierFiles();
  const patroni = await findPatroniService(service);
  const sandboxProblems = await inspectOwnService(patroni.user);
  const local = await LocalPatroni.open(patroni);
  const { members, pause } = await local.cluster();
  const keys = effectivePatroniKeys(local.keys, flattenPatroniKeys(await local.get(v.unknown(), "/config")));
  const facts = await readServerFacts(local);
  const isLeader = members.some(({ name, role }) => name === local.name && role === "leader");
  const slots = facts.slots.filter((slot) => !members.some(({ name }) => patroniSlotName(name) === slot));
  const startFile = join(dirname(facts.config_file), "start.conf");
  const problems = [
    pause && "Patroni is paused, so somebody may be at work: patronictl resume",
    isLeader !== facts.is_primary && "Patroni and PostgreSQL disagree on the role: wait until the cluster has settled",
    ...["standby_cluster", "citus"].map((key) =>
      keysBelow(keys, key).size > 0 && `pgraft cannot run a cluster with ${key}`
    ),
    dataDirParentProblem(local.dataDir),
    /^\s*auto\b/m.test(await readTextFileIfExists(startFile) ?? "") &&
    `Debian would start PostgreSQL at boot: write manual into ${startFile}`,
    !facts.is_primary && !facts.is_following &&
    "The standby does not stream, or its replay is paused, delayed or far behind: let it catch up",
    ...sandboxProblems(local.dataDir),
    ...absenceProblems(keys, slots.filter((slot) => facts.is_primary && facts.idle_slots.includes(slot))),
  ];
  const inUse = new Map([...keys].filter(([key]) => !/^(bootstrap|tags|pause)\b/.test(key)));
  return {
    name: local.name,
    patroni,
    members,
    isPrimary: facts.is_primary,
    systemId: facts.system_id,
    node: mergeImported(importPatroniNode(inUse), {
      settings: {
        "postgresql.data_dir": local.dataDir,
        "postgresql.bin_dir": local.binDir,
        "postgresql.superuser": facts.superuser,
        "postgresql.os_user": patroni.user,
      },
      notes: slots.map((slot) => `slot ${slot}: it stays and follows no failover`),
    }),
    parameters: importParameters(Object.entries(facts.parameters).filter(([name]) => !PATRONIS_PARAMETERS.test(name))),
    hba: importHba(await Deno.readTextFile(facts.hba_file), ""),
    tags: Object.fromEntries(keysBelow(keys, "tags")),
    problems: problems.filter((one) => typeof one === "string"),
  };
}

/** Checks a node's future settings against this machine. Changes nothing. */
export async function checkMember({ settings }: StepInput<"check">): Promise<void> {
  const { config } = requireValidConfig(await loadSettingTexts(settings));
  const { node, postgresql, cluster, api } = config;
  continueAs(postgresql.osUser);
  const isUsed = await pathExists(join(node.dataDir, "raft")) || await pathExists(join(node.dataDir, "ha"));
  if (isUsed) throw new Error(`${node.dataDir} holds the data of another node: move it away, or give --node-data-dir`);
  // Patroni still holds the API's port.
  checkPortsAvailable({ ...config, api: { ...api, listen: { ...api.listen, port: 0 } } });
  refuseSyncRace((await findBinaries(postgresql.binDir)).version, cluster.synchronousMode);
  const faults = await validatePostgresSettings(await withoutUnmadeTls(config));
  if (faults.length > 0) throw new Error(faults.map(({ message }) => message).join("; "));
}

/** The path of a file beside the service's configuration. */
export function besideConfig(name: string): string {
  return join(DIRECTORY, name);
}

async function readJson<S extends v.GenericSchema>(schema: S, name: string): Promise<v.InferOutput<S> | null> {
  const text = await readFileIfThere(besideConfig(name));
  return text === null ? null : v.parse(schema, JSON.parse(text));
}

/** Reads this machine's record; null if no attempt has left one. */
export function readTakeoverRecord(): Promise<TakeoverRecord | null> {
  return readJson(TAKEOVER_RECORD, RECORD);
}

/** Locks out other steps. One whose SSH session was lost may still run. */
export async function lockTakeoverRecord(): Promise<Disposable> {
  using held = new DisposableStack();
  const file = held.use(await nullIfMissing(Deno.open(besideConfig(RECORD))));
  if (file) await waitOnMember("another pgraft adopt to end its step", () => file.tryLock(true));
  return held.move();
}

/** Throws if an attempt would replace a file. */
async function refuseEarlierFiles(): Promise<void> {
  if (await pathExists(besideConfig(RECORD))) {
    throw new Error("Another pgraft adopt runs or has run: if it was cut off, run pgraft adopt --undo there");
  }
  for (const path of FILES.map(besideConfig)) {
    if (await pathExists(path)) throw new Error(`${path} exists, and pgraft adopt overwrites nothing: move it away`);
  }
}

/** Writes the record and the node's files. Of two attempts, only one can create the record. */
export async function writeTakeoverFiles(input: StepInput<"prepare">): Promise<void> {
  await refuseEarlierFiles();
  await makeConfigDirectory(DIRECTORY);
  await createConfigFiles(DIRECTORY, [
    { name: RECORD, text: JSON.stringify(input.record), readers: "node" },
    { name: INIT_FILES.secret, text: `${input.secret}\n`, readers: "node" },
    // Parameters and pg_hba rules may hold passwords.
    { name: INIT_FILES.config, text: formatImported(input.config), readers: "node" },
  ], nodeAccount(input.record.patroni.user));
  await prepareDataDirectory(DEFAULT_CONFIG_FILE);
}

/** Removes what {@linkcode writeTakeoverFiles} wrote into the configuration directory. */
export async function removeTakeoverFiles(): Promise<void> {
  for (const name of FILES) await removeIfThere(besideConfig(name));
}

/** Keeps the first decision, and returns it. The caller holds the lock. */
export async function decideOnce(wanted: StepOutput<"decide">): Promise<StepOutput<"decide">> {
  const decided = await readJson(TAKEOVER_DECISION, DECISION);
  if (decided !== null || wanted === null) return decided;
  await writePrivateFile(besideConfig(DECISION), JSON.stringify(wanted));
  return wanted;
}

/** Reads the configuration that the attempt has written. */
export async function loadWrittenConfig(): Promise<NodeConfig> {
  const args = ["--config", DEFAULT_CONFIG_FILE];
  return requireValidConfig(await loadConfiguration({ args, env: {}, readFile: readFileIfThere })).config;
}
