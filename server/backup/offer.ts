/**
 * While each data member's file names a target, the files count. As soon as one names none, as on a node that has
 * joined, the backup settings of another member's file move into the cluster's configuration.
 *
 * @module
 */
import { join } from "node:path";
import { readTextFileIfExists } from "../../base/mod.ts";
import type { WalArchive } from "../../pg/archive/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { changeConfig, NO_CHANGE } from "../ha/cluster_config.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import { BACKUP_CREDENTIALS_FILE } from "../platform/config/backup_setup.ts";
import { configValue, type NodeConfig } from "../platform/config/node_config.ts";
import type { SettingTexts } from "../platform/config/report.ts";
import { BACKUP_TARGET, leadsToArchive, SHARED_BACKUP_SETTINGS } from "../platform/config/shared_settings.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { ARCHIVE, archivingMembers } from "./member.ts";
import { BACKUP_SETUP, wayOf } from "./setup_state.ts";

/** The shared backup settings that do not have their default. */
export function changedBackupTexts(config: NodeConfig): SettingTexts {
  return Object.fromEntries(SHARED_BACKUP_SETTINGS.flatMap(({ name, property, row }) => {
    const value = configValue(config, "backup", property);
    const usual = row.type.parse(row.default ?? "");
    return usual.ok && usual.value === value ? [] : [[name, row.type.format(value)]];
  }));
}

/**
 * Offers the settings of this node's file, with the credentials that a restore has left. Once there is an archive, only
 * settings that reach it are offered, so that a mistake in one file can't move it.
 *
 * @returns False if it must be tried again.
 */
export async function offerOwnTarget(ha: Ha, reaches: (archive: WalArchive) => Promise<boolean>): Promise<boolean> {
  const { node } = ha;
  const { own } = node.settings;
  if (own.backup.target === null) return true;
  if (!node.hasConfirmed) await ha.confirm();
  const { archive } = node.state(ARCHIVE);
  if (archive && !await reaches(archive)) return false;
  const credentials = await readTextFileIfExists(join(own.node.dataDir, BACKUP_CREDENTIALS_FILE));
  await node.internal.propose(BACKUP_SETUP, {
    type: "offer",
    member: node.id,
    texts: changedBackupTexts(own),
    credentials,
  });
  return true;
}

/**
 * A member with another path or endpoint may not reach the archive by the offered one. Neither may one that has offered
 * none and reaches the archive all the same.
 */
function haveOneWay(node: LocalNode): boolean {
  const state = node.state(BACKUP_SETUP);
  const { targets, archive } = node.state(ARCHIVE);
  return archivingMembers(node.state(CLUSTER)).every((id) => {
    if (id in state.ways) return id === node.id || state.ways[id] === wayOf(state, {});
    const report = targets[id];
    return report?.kind !== "usable" || report.marker !== archive?.marker;
  });
}

/** What members differ in stays in their files. Of the schedule and the retention, the safest value then counts. */
function agreedOffer(node: LocalNode): SettingTexts {
  const { offer } = node.state(BACKUP_SETUP);
  const policies = Object.values(node.state(ARCHIVE).targets).map(({ policy }) => policy);
  const disputed = SHARED_BACKUP_SETTINGS.filter(({ name, property, row }) =>
    leadsToArchive(name)
      ? !haveOneWay(node)
      : policies.some((policy) => property in policy && row.type.format(Reflect.get(policy, property)) !== offer[name])
  );
  return Object.fromEntries(Object.entries(offer).filter(([name]) => !disputed.some((one) => one.name === name)));
}

/**
 * Whether this node has yet to take the offer. It does so also if the cluster names the target already, since the
 * endpoint, the encryption and the retention may still be only in another member's file.
 */
export function awaitsOffer(node: LocalNode): boolean {
  const { own, shared } = node.settings;
  const { offer, isOfferTaken } = node.state(BACKUP_SETUP);
  if (own.backup.target !== null || isOfferTaken || !(BACKUP_TARGET in offer)) return false;
  return BACKUP_TARGET in shared || haveOneWay(node);
}

/** What the cluster has set already stays. */
export async function takeOffer(ha: Ha): Promise<void> {
  const { node } = ha;
  if (!awaitsOffer(node)) return;
  await ha.confirm();
  const newest = newestConfig(ha.state());
  if (!newest || !awaitsOffer(node)) return;
  await changeConfig(ha, {
    ...NO_CHANGE,
    cluster: { ...agreedOffer(node), ...node.settings.shared },
    author: node.name,
    comment: "Taken over from the file of a member with a backup target",
    expectedVersion: newest.version,
  });
  await node.internal.propose(BACKUP_SETUP, { type: "taken" });
}
