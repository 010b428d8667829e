/**
 * The routes for the backup settings. Unlike the general configuration routes, they show defaults and accept S3
 * credentials.
 *
 * @module
 */
import { checkConfigChange, NO_CHANGE } from "../../cluster_config/change.ts";
import type { Ha } from "../../ha/ha.ts";
import type { BackupSetup } from "../../platform/config/backup_setup.ts";
import { configValue } from "../../platform/config/node_config.ts";
import {
  BACKUP_REPOSITORY_SETTING,
  changedBackupTexts,
  SHARED_BACKUP_SETTINGS,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { BACKUP_SETUP_API, type BackupSettingsChange, type BackupSettingsJson } from "../schemas.ts";
import { BACKUP_SETUP, currentSetup, formatCredentials } from "../setup_state.ts";
import type { BackupSettings, CredentialsChange } from "./setup.ts";

/** Lists each setting's effective value and where it comes from. Credentials are never returned. */
function settingsToJson(node: LocalNode, { texts, credentials }: BackupSetup): BackupSettingsJson {
  const local = node.settings.own;
  const effective = withSharedSettings(local, texts);
  const inFile = changedBackupTexts(local);
  const sourceOf = (name: string): "cluster" | "file" | "default" => {
    if (name in texts) return "cluster";
    return name in inFile ? "file" : "default";
  };
  return {
    settings: SHARED_BACKUP_SETTINGS.map(({ name, property, definition }) => ({
      key: definition.key,
      value: definition.type.format(configValue(effective, "backup", property)),
      source: sourceOf(name),
    })),
    has_s3_credentials: Boolean(credentials ?? node.state(BACKUP_SETUP).fallback),
  };
}

/** Returns the shared settings that a request sets, by their full names. */
function sharedSettingsOf(node: LocalNode, { settings }: BackupSettingsChange): Record<string, string> {
  const requested = Object.fromEntries(Object.entries(settings).map(([key, text]) => [`backup.${key}`, text]));
  // When the repository first becomes a cluster-wide setting, the other backup settings in this node's file, such as
  // the endpoint, are shared along with it.
  const isFirst = BACKUP_REPOSITORY_SETTING in requested && !(BACKUP_REPOSITORY_SETTING in node.settings.shared);
  return isFirst ? { ...changedBackupTexts(node.config), ...requested } : requested;
}

function credentialsChangeOf(change: BackupSettingsChange): CredentialsChange {
  const keys = change.s3_credentials;
  if (keys === undefined) return { kind: "keep" };
  if (keys === null) return { kind: "remove" };
  return { kind: "set", credentials: formatCredentials(keys.access_key_id, keys.secret_access_key) };
}

export function backupSetupRoutes(ha: Ha, settings: BackupSettings): Route[] {
  const { node } = ha;
  return bindRoutes(BACKUP_SETUP_API, {
    "GET /v1/backup-settings": async (_input, call) => {
      // Catch up with the Raft leader if there is one. Otherwise a possibly stale answer is more useful than an error.
      const hasLeader = node.status().leaderId !== 0;
      if (hasLeader) await ha.confirmedFor(call);
      return settingsToJson(node, currentSetup(node));
    },
    "PATCH /v1/backup-settings": async ({ body, dry_run: isDryRun }, call) => {
      const request = { ...NO_CHANGE, cluster: sharedSettingsOf(node, body), author: call.identity.caller };
      const change = await checkConfigChange(ha.forCall(call), request);
      const checked = await settings.check(change, credentialsChangeOf(body));
      const applied = isDryRun ? null : await settings.apply(call, change, checked);

      const down = checked.down.map((id) => node.nameOf(id));
      const warnings = [...checked.warnings, ...applied?.warnings ?? []];
      return { ...settingsToJson(node, checked.setup), unreachable_nodes: down, warnings };
    },
  });
}
