import type { BackupManifest } from "../../../pg/backup/postgres/mod.ts";
import type { ConfigVersion, NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { TIMING_SETTINGS } from "../../ha/config/setting_changes.ts";
import type { RestoredCluster } from "../../members/restored.ts";
import { CLUSTER_PROPERTIES, CLUSTER_SETTINGS } from "../../platform/config/settings.ts";
import { type ClusterPast, withoutArchiving } from "../repository/cluster_records.ts";

const ENCRYPT = "backup.encrypt";

/** What decides about the state that a restored cluster begins with. */
export interface RestoreSources {
  readonly past: ClusterPast;
  /** The configuration in the backup's manifest, for when the record is lost. */
  readonly ofBackup: BackupManifest["config"];
  /** This node's own configuration. */
  readonly own: Pick<ConfigVersion, "parameters" | "hba" | "cluster">;
  /** Whether the command has found `backup.encrypt` on. */
  readonly encrypts: boolean;
  /** The backup settings of the command. Empty if the new cluster must not write to that repository. */
  readonly backupTexts: Readonly<Record<string, string>>;
  /** The names of the settings that the command was given as flags. */
  readonly flags: readonly string[];
}

function* notesOn(
  { past: { record, newest, doubts }, own }: RestoreSources,
  restored: RestoredCluster,
): Generator<string> {
  const { parameters, hba, cluster, tokens } = restored;
  const names = (list: readonly { name: string }[]): string => list.map(({ name }) => name).join(", ");
  yield* doubts.map((doubt) => `Warning: ${doubt}`);
  yield record
    ? `Restored version ${record.config.version} of the configuration, in the mode ${cluster.synchronousMode}`
    : `Warning: the parameters and pg_hba rules are those of the base backup, the mode is ${cluster.synchronousMode}, and no API token is restored`;
  if (doubts.length > 0) yield `Check these pg_hba rules with pgraft ctl config show: ${names(hba)}`;
  if (cluster.synchronousMode === "strict") yield "In that mode, commits wait until a second node has joined";
  if (cluster.survive === "zone") {
    yield "With survive=zone, each node needs a zone: set zone in [node] here, and give the others --node-zone NAME";
  }
  const lacking = (rules: readonly NamedHbaRule[], others: readonly NamedHbaRule[]): NamedHbaRule[] =>
    rules.filter(({ name, rule }) => !others.some((one) => one.name === name && one.rule === rule));
  const removed = lacking(lacking(hba, newest?.config.hba ?? hba), record ? lacking(hba, record.config.hba) : []);
  if (removed.length > 0) yield `These pg_hba rules were removed or changed later, and are back: ${names(removed)}`;
  if (tokens.length > 0) yield `Restored these API tokens: ${names(tokens)}`;
  const revoked = tokens.filter(({ hash }) => !newest?.tokens.some((one) => one.hash === hash));
  if (revoked.length > 0) {
    const were = newest ? "were" : "may have been";
    yield `These tokens ${were} revoked later, and work again until you run pgraft ctl token revoke: ${names(revoked)}`;
  }
  const unused = [
    ...Object.entries(own.parameters).filter(([name, value]) => parameters[name] !== value).map(([name]) => name),
    ...lacking(own.hba, hba).map(({ name }) => `hba.${name}`),
  ];
  if (unused.length > 0) yield `The archive overrides these settings of this node: ${unused.join(", ")}`;
}

/**
 * The archive wins over the node's file, which still has what the cluster was bootstrapped with, such as a pg_hba rule that
 * was removed since. Only flags win over the archive.
 */
export function restoredClusterOf(sources: RestoreSources): { cluster: RestoredCluster; notes: string[] } {
  const { past: { record, newest }, ofBackup, own, encrypts, backupTexts, flags } = sources;
  const isFlag = (name: string): boolean => flags.some((flag) => flag.toLowerCase() === name.toLowerCase());
  const former = record?.config ?? ofBackup ?? own;
  const parameters = Object.entries(own.parameters).filter(([name]) =>
    name.startsWith("archive_") || isFlag(`postgresql.parameters.${name}`)
  );
  const rules = own.hba.filter(({ name }) => isFlag(`postgresql.hba.${name}`));
  const settings = CLUSTER_PROPERTIES.filter((name) => isFlag(`cluster.${CLUSTER_SETTINGS[name].key}`));
  const archived = (record ?? newest)?.config.cluster ?? own.cluster;
  // A copy must not write to the former cluster's target, and its nodes may be in another network.
  const shared = Object.entries(archived.shared ?? {}).filter(([name]) =>
    !name.startsWith("backup.") && !TIMING_SETTINGS.includes(name) && !isFlag(name)
  );
  // A flag, or the node's copy of the former settings, would be forgotten at the start.
  if (encrypts && (isFlag(ENCRYPT) || newest?.config.cluster.shared?.[ENCRYPT])) shared.push([ENCRYPT, "true"]);
  const cluster = {
    parameters: { archive_mode: "off", ...withoutArchiving(former.parameters), ...Object.fromEntries(parameters) },
    hba: [...new Map([...former.hba, ...rules].map((rule) => [rule.name, rule])).values()],
    cluster: {
      ...archived,
      shared: { ...backupTexts, ...Object.fromEntries(shared) },
      ...Object.fromEntries(settings.map((name) => [name, own.cluster[name]])),
    },
    tokens: record?.tokens ?? [],
  };
  return { cluster, notes: [...notesOn(sources, cluster)] };
}
