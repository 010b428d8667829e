/**
 * Computes the configuration and API tokens with which a restored cluster starts, and the notes that tell the operator
 * about them. Going back in time can bring back revoked tokens and removed pg_hba rules.
 *
 * @module
 */
import type { BackupManifest } from "../../../pg/backup/postgres/mod.ts";
import type { ConfigVersion, NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { TIMING_SETTINGS } from "../../ha/config/setting_changes.ts";
import type { RestoredCluster } from "../../members/restored.ts";
import { CLUSTER_PROPERTIES, CLUSTER_SETTINGS } from "../../platform/config/settings.ts";
import { type ClusterPast, withoutArchiving } from "../repository/cluster_records.ts";

const ENCRYPT = "backup.encrypt";

/** The inputs that determine a restored cluster's initial state. */
export interface RestoreSources {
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

/** A line in the summary of a restore. A dry run shows only the warnings. */
export interface RestoreNote {
  readonly level: "info" | "warning";
  readonly text: string;
}

export function infoNote(text: string): RestoreNote {
  return { level: "info", text };
}

export function warningNote(text: string): RestoreNote {
  return { level: "warning", text };
}

export function formatNote({ level, text }: RestoreNote): string {
  return level === "warning" ? `Warning: ${text}` : text;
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
    yield infoNote(`Restored version ${record.config.version} of the configuration, in the mode ${mode}`);
  } else {
    yield warningNote(
      `the parameters and pg_hba rules are those of the base backup, the mode is ${mode}, and no API token is restored`,
    );
  }
  if (doubts.length > 0) yield infoNote(`Check these pg_hba rules with pgraft ctl config show: ${namesOf(hba)}`);
  if (mode === "strict") yield infoNote("In that mode, commits wait until a second node has joined");
  if (cluster.survive === "zone") {
    yield infoNote(
      "With survive=zone, each node needs a zone: set zone in [node] here, and give the others --node-zone NAME",
    );
  }
}

/** Points out the access that the restore grants again, although it was withdrawn later. */
function* accessNotes({ record, newest }: ClusterPast, { hba, tokens }: RestoredCluster): Generator<RestoreNote> {
  const fromFlags = record ? rulesNotIn(hba, record.config.hba) : [];
  const removed = rulesNotIn(rulesNotIn(hba, newest?.config.hba ?? hba), fromFlags);
  if (removed.length > 0) {
    yield infoNote(`These pg_hba rules were removed or changed later, and are back: ${namesOf(removed)}`);
  }

  if (tokens.length > 0) yield infoNote(`Restored these API tokens: ${namesOf(tokens)}`);
  const revoked = tokens.filter(({ hash }) => !newest?.tokens.some((token) => token.hash === hash));
  if (revoked.length > 0) {
    const were = newest ? "were" : "may have been";
    yield infoNote(
      `These tokens ${were} revoked later, and work again until you run pgraft ctl token revoke: ${namesOf(revoked)}`,
    );
  }
}

/** Names the settings in this node's file that the archive overrides. */
function* overrideNotes(local: RestoreSources["local"], { parameters, hba }: RestoredCluster): Generator<RestoreNote> {
  const unused = [
    ...Object.entries(local.parameters).filter(([name, value]) => parameters[name] !== value).map(([name]) => name),
    ...rulesNotIn(local.hba, hba).map(({ name }) => `hba.${name}`),
  ];
  if (unused.length > 0) yield infoNote(`The archive overrides these settings of this node: ${unused.join(", ")}`);
}

/**
 * Merges the sources. Flags take precedence over the archive, and the archive over the node's file. That file still has
 * the settings from the bootstrap, such as a pg_hba rule that has since been removed.
 */
export function restoredClusterOf(sources: RestoreSources): { cluster: RestoredCluster; notes: RestoreNote[] } {
  const { past, ofBackup, local, encrypts, backupTexts, flags } = sources;
  const { record, newest } = past;
  const isFlag = (name: string): boolean => flags.some((flag) => flag.toLowerCase() === name.toLowerCase());

  const former = record?.config ?? ofBackup ?? local;
  const parameters = Object.entries(local.parameters).filter(([name]) =>
    name.startsWith("archive_") || isFlag(`postgresql.parameters.${name}`)
  );
  const flagRules = local.hba.filter(({ name }) => isFlag(`postgresql.hba.${name}`));
  const flagSettings = CLUSTER_PROPERTIES.filter((name) => isFlag(`cluster.${CLUSTER_SETTINGS[name].key}`));

  const archived = (record ?? newest)?.config.cluster ?? local.cluster;
  // Backup and timing settings are not restored: a copy of the cluster must not write to the original's repository, and
  // may run in another network.
  const shared = Object.entries(archived.shared ?? {}).filter(([name]) =>
    !name.startsWith("backup.") && !TIMING_SETTINGS.includes(name) && !isFlag(name)
  );
  // Encryption that comes from a flag or the saved settings would be lost at the start, so it becomes shared.
  if (encrypts && (isFlag(ENCRYPT) || newest?.config.cluster.shared?.[ENCRYPT])) shared.push([ENCRYPT, "true"]);

  const cluster = {
    parameters: { archive_mode: "off", ...withoutArchiving(former.parameters), ...Object.fromEntries(parameters) },
    hba: [...new Map([...former.hba, ...flagRules].map((rule) => [rule.name, rule])).values()],
    cluster: {
      ...archived,
      shared: { ...backupTexts, ...Object.fromEntries(shared) },
      ...Object.fromEntries(flagSettings.map((name) => [name, local.cluster[name]])),
    },
    tokens: record?.tokens ?? [],
  };
  const notes = [...configurationNotes(past, cluster), ...accessNotes(past, cluster), ...overrideNotes(local, cluster)];
  return { cluster, notes };
}
