/**
 * Computes the configuration and API tokens with which a restored cluster starts, and the notes that tell the operator
 * about them. Going back in time can bring back revoked tokens and removed pg_hba rules.
 *
 * @module
 */
import type { BackupManifest } from "../../../pg/backup/postgres/mod.ts";
import type { ConfigVersion, NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { TIMING_SETTINGS } from "../../cluster_config/settings.ts";
import type { RestoredCluster } from "../../members/restored.ts";
import { REPLICATED_PROPERTIES, REPLICATED_SETTINGS } from "../../platform/config/sections/replicated.ts";
import { type ClusterPast, withoutArchiving } from "../repository/cluster_records.ts";
import { infoNote, type RestoreNote, warningNote } from "./summary.ts";

const PUBLIC_HOST = "router.public_host";
const ENCRYPT = "backup.encrypt";

/** The inputs that determine a restored cluster's initial state. */
export interface RestoreSources {
  /** The archived configuration and tokens: `record` as of the restored time, and `newest` as last archived. */
  readonly past: ClusterPast;
  /** The configuration in the backup's manifest, for when the record is lost. */
  readonly ofBackup: BackupManifest["config"];
  /** This node's own configuration. */
  readonly local: Pick<ConfigVersion, "parameters" | "hba" | "cluster">;
  /** The effective value of `backup.encrypt` for the command. */
  readonly encrypts: boolean;
  /** The backup settings of the command. Empty if the new cluster must not write to that repository. */
  readonly backupTexts: Readonly<Record<string, string>>;
  /** The names of the settings that the command was given as flags. */
  readonly flags: readonly string[];
}

function namesOf(list: readonly { readonly name: string }[]): string {
  return list.map(({ name }) => name).join(", ");
}

function rulesNotIn(rules: readonly NamedHbaRule[], others: readonly NamedHbaRule[]): NamedHbaRule[] {
  return rules.filter(({ name, rule }) => !others.some((other) => other.name === name && other.rule === rule));
}

/** Says which configuration was restored, and what it requires. */
function* configurationNotes(
  { record, doubts }: ClusterPast,
  { hba, cluster }: RestoredCluster,
): Generator<RestoreNote> {
  const mode = cluster.synchronousMode;
  yield* doubts.map(warningNote);
  if (record) {
    yield infoNote(`Restored version ${record.config.version} of the configuration, with synchronous mode ${mode}`);
  } else {
    yield warningNote(
      `the parameters and pg_hba rules were taken from the base backup, the synchronous mode is ${mode}, and no ` +
        "API tokens were restored",
    );
  }
  if (doubts.length > 0) yield infoNote(`Check these pg_hba rules with pgraft ctl config show: ${namesOf(hba)}`);
  if (mode === "strict") yield infoNote("In strict mode, commits wait until a second node has joined");
  if (cluster.survive === "zone") {
    yield infoNote(
      "With survive=zone, each node requires a zone. " +
        "Set zone in [node] on this node, and use --node-zone NAME for the others",
    );
  }
}

/** Returns the restored pg_hba rules that the former cluster removed or changed after the restored time. */
function reinstatedRules({ record, newest }: ClusterPast, hba: readonly NamedHbaRule[]): NamedHbaRule[] {
  if (!newest) return []; // There is nothing to compare with.
  const absentFromNewest = rulesNotIn(hba, newest.config.hba);
  // A rule that the operator has just given as a flag is absent too, but does not come from the past.
  const fromFlags = record ? rulesNotIn(hba, record.config.hba) : [];
  return rulesNotIn(absentFromNewest, fromFlags);
}

/** Points out the access that the restore allows again, although it was withdrawn later. */
function* accessNotes(past: ClusterPast, { hba, tokens }: RestoredCluster): Generator<RestoreNote> {
  const { newest } = past;
  const removed = reinstatedRules(past, hba);
  if (removed.length > 0) {
    yield infoNote(
      `These pg_hba rules were removed or changed after the recovery target, and apply again: ${namesOf(removed)}`,
    );
  }

  if (tokens.length > 0) yield infoNote(`Restored these API tokens: ${namesOf(tokens)}`);
  // Without the newest record, no token is known to have stayed valid, so all of them are listed.
  const revoked = tokens.filter(({ hash }) => !newest?.tokens.some((token) => token.hash === hash));
  if (revoked.length > 0) {
    const were = newest ? "were" : "may have been";
    yield infoNote(
      `These tokens ${were} revoked after the recovery target, and are valid again until you run pgraft ctl token ` +
        `revoke: ${namesOf(revoked)}`,
    );
  }
}

/** Names the settings in this node's file that the archive overrides. */
function* overrideNotes(local: RestoreSources["local"], { parameters, hba }: RestoredCluster): Generator<RestoreNote> {
  const unused = [
    ...Object.entries(local.parameters).filter(([name, value]) => parameters[name] !== value).map(([name]) => name),
    ...rulesNotIn(local.hba, hba).map(({ name }) => `hba.${name}`),
  ];
  if (unused.length > 0) {
    yield infoNote(`The restored configuration overrides these local settings: ${unused.join(", ")}`);
  }
}

/** Says how to get the public host back, if this cluster replaces the original. */
function* publicHostNotes(sources: RestoreSources): Generator<RestoreNote> {
  const { record, newest } = sources.past;
  const host = (record ?? newest)?.config.cluster.shared?.[PUBLIC_HOST];
  if (!host || isFlag(sources, PUBLIC_HOST)) return;
  yield warningNote(
    `Connection strings and new certificates no longer have the public host ${host}. If this cluster replaces the ` +
      `original, run pgraft ctl config set ${PUBLIC_HOST}=${host}`,
  );
}

function isFlag({ flags }: RestoreSources, name: string): boolean {
  return flags.some((flag) => flag.toLowerCase() === name.toLowerCase());
}

/** Returns the best available record of the former cluster's parameters and pg_hba rules. */
function formerConfig({ past, ofBackup, local }: RestoreSources): Pick<ConfigVersion, "parameters" | "hba"> {
  return past.record?.config ?? ofBackup ?? local;
}

/** The `archive_*` parameters always come from this node, so that the new cluster never writes to the old archive. */
function mergeParameters(sources: RestoreSources): RestoredCluster["parameters"] {
  const overrides = Object.entries(sources.local.parameters).filter(([name]) =>
    name.startsWith("archive_") || isFlag(sources, `postgresql.parameters.${name}`)
  );
  const archived = withoutArchiving(formerConfig(sources).parameters);
  return { archive_mode: "off", ...archived, ...Object.fromEntries(overrides) };
}

/** A rule from a flag replaces the archived rule of the same name, at its position. */
function mergeHbaRules(sources: RestoreSources): NamedHbaRule[] {
  const rules = new Map(formerConfig(sources).hba.map((rule) => [rule.name, rule]));
  for (const rule of sources.local.hba) {
    if (isFlag(sources, `postgresql.hba.${rule.name}`)) rules.set(rule.name, rule);
  }
  return [...rules.values()];
}

/** Merges the cluster-wide settings. Among them, `shared` holds the node settings that apply to every member. */
function mergeClusterSettings(sources: RestoreSources): RestoredCluster["cluster"] {
  const { past, local, encrypts, backupTexts } = sources;
  const { record, newest } = past;
  const archived = (record ?? newest)?.config.cluster ?? local.cluster;

  const shared = { ...backupTexts };
  for (const [name, text] of Object.entries(archived.shared ?? {})) {
    // A copy of the cluster must not write to the original's repository, and may run in a slower or faster network.
    // Nor may its connection strings lead to the original.
    const isRestorable = !name.startsWith("backup.") && !TIMING_SETTINGS.includes(name) && name !== PUBLIC_HOST;
    if (isRestorable && !isFlag(sources, name)) shared[name] = text;
  }
  // The loop skips all backup settings, and a flag lasts only for this command. Store encryption as a shared setting,
  // or it would be turned off when the node starts.
  const wasShared = Boolean(newest?.config.cluster.shared?.[ENCRYPT]);
  if (encrypts && (isFlag(sources, ENCRYPT) || wasShared)) shared[ENCRYPT] = "true";

  const overrides = REPLICATED_PROPERTIES
    .filter((name) => isFlag(sources, `cluster.${REPLICATED_SETTINGS[name].key}`))
    .map((name) => [name, local.cluster[name]]);
  return { ...archived, shared, ...Object.fromEntries(overrides) };
}

/**
 * Merges the sources. Flags take precedence over the archive, and the archive over the node's file. That file still has
 * the settings from the bootstrap, such as a pg_hba rule that has since been removed.
 */
export function restoredClusterOf(sources: RestoreSources): { cluster: RestoredCluster; notes: RestoreNote[] } {
  const { past, local } = sources;
  const cluster = {
    parameters: mergeParameters(sources),
    hba: mergeHbaRules(sources),
    cluster: mergeClusterSettings(sources),
    tokens: past.record?.tokens ?? [],
  };
  const notes = [
    ...configurationNotes(past, cluster),
    ...accessNotes(past, cluster),
    ...overrideNotes(local, cluster),
    ...publicHostNotes(sources),
  ];
  return { cluster, notes };
}
