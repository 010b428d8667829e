/**
 * The cluster's S3 credentials. They are replicated separately from the configuration, which has a history and is shown
 * by the API.
 *
 * Changing the repository and its credentials therefore takes several log entries, and may be interrupted. To keep
 * credentials from ever being sent to the wrong service, `prepare` first stages them for the new location only. Then
 * the configuration changes, and `commit` finishes the change.
 *
 * ```text
 *   after            location  credentials  next      used
 *   (start)          A         a            null      a
 *   prepare          A         a            b for B   a
 *   (configuration)  B         a            b for B   b
 *   commit           B         b            null      b
 * ```
 *
 * @module
 */
import type { RepositoryLocation } from "../../pg/backup/archive/mod.ts";
import { type BackupSetup, withCachedCredentials } from "../platform/config/backup_setup.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import { isRepositorySetting } from "../platform/config/shared_settings.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { valuePart } from "../platform/state/machine.ts";

/** The replicated credentials. The field names are persisted. */
export interface SetupState {
  /** The text of a file with S3 credentials that an operator has given for all nodes. */
  readonly credentials: string | null;
  /** Staged credentials. They apply while the configuration's {@linkcode locationKeyOf} equals `way`. */
  readonly next: { readonly way: string; readonly credentials: string | null } | null;
  /**
   * The credentials of the first node that had any, for nodes without their own. Undefined until a node has shared
   * them, and null once an operator has set or removed `credentials`.
   */
  readonly fallback?: string | null;
}

type SetupCommand =
  | { readonly type: "share"; readonly credentials: string }
  /**
   * Stages `credentials` for the location with the key `way`. `former` holds the credentials in use now, which would
   * otherwise be lost if an interrupted change has only staged them.
   */
  | {
    readonly type: "prepare";
    readonly way: string;
    readonly credentials: string | null;
    readonly former: string | null;
  }
  | { readonly type: "commit"; readonly credentials: string | null };

/** Returns the state after a command. Every node applies the same commands, so this must be deterministic. */
export function applySetup(state: SetupState, command: SetupCommand): SetupState {
  switch (command.type) {
    case "share":
      // Only the first offer counts, and none after an operator has set or removed the credentials.
      // So an existing `fallback`, even null, overrides this one.
      return { fallback: command.credentials, ...state };
    case "prepare":
      return { ...state, credentials: command.former, next: { way: command.way, credentials: command.credentials } };
    case "commit":
      return { credentials: command.credentials, next: null, fallback: null };
  }
}

/** The credentials' part of the replicated state machine. */
export const BACKUP_SETUP = valuePart<SetupState, SetupCommand, { readonly kind: "done" }>({
  id: 12,
  name: "backup_setup",
  empty: { credentials: null, next: null },
  apply: (state, command) => ({ state: applySetup(state, command), result: { kind: "done" } }),
});

/** Identifies a repository's location by all settings that affect it. Two services may have buckets of one name. */
export function locationKeyOf(texts: SettingTexts): string {
  return Object.keys(texts).filter(isRepositorySetting).toSorted().map((name) => `${name}=${texts[name]}`).join(" ");
}

/** Returns where a repository is stored. Unlike {@linkcode locationKeyOf}, it ignores how objects are sent there. */
export function locationOf(target: string, { s3Endpoint }: NodeConfig["backup"]): RepositoryLocation {
  return target.startsWith("s3:") && s3Endpoint !== null ? { target, endpoint: s3Endpoint } : { target };
}

/** Picks the backup settings from those of a cluster, and adds the credentials that go with them. */
export function setupOf(state: SetupState, shared: SettingTexts): BackupSetup {
  const staged = state.next;
  const isStagedLocation = staged !== null && staged.way === locationKeyOf(shared);
  const credentials = isStagedLocation ? staged.credentials : state.credentials;
  const texts = Object.fromEntries(Object.entries(shared).filter(([name]) => name.startsWith("backup.")));
  return { texts, credentials };
}

/** Returns the cluster's backup settings and credentials, without the fallback that {@linkcode localSetup} adds. */
export function currentSetup(node: LocalNode): BackupSetup {
  return setupOf(node.state(BACKUP_SETUP), node.settings.shared);
}

/** Adds the fallback credentials, unless this node has its own, which it must be able to rotate. */
export function localSetup(node: LocalNode, setup: BackupSetup = currentSetup(node)): BackupSetup {
  const hasLocalCredentials = node.config.backup.s3CredentialsFile !== null || Deno.env.get("AWS_ACCESS_KEY_ID");
  if (hasLocalCredentials) return setup;
  return { ...setup, credentials: setup.credentials ?? node.state(BACKUP_SETUP).fallback ?? null };
}

/** Formats credentials as an AWS credentials file. */
export function formatCredentials(accessKeyId: string, secretAccessKey: string): string {
  return `aws_access_key_id = ${accessKeyId}\naws_secret_access_key = ${secretAccessKey}\n`;
}

/** Returns a node's configuration, pointing to the file with the cluster's S3 credentials if there are any. */
export function configForBackups(node: LocalNode): NodeConfig {
  return localSetup(node).credentials === null ? node.config : withCachedCredentials(node.config);
}
