import { type BackupSetup, withKeptCredentials } from "../platform/config/backup_setup.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { SettingTexts } from "../platform/config/report.ts";
import { BACKUP_TARGET, leadsToArchive } from "../platform/config/shared_settings.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { valuePart } from "../platform/state/machine.ts";

/** What backups need beside the cluster's configuration. No route shows it, and it has no history. */
export interface SetupState {
  /** The text of a file with S3 credentials; undefined until somebody has given or removed them. */
  readonly credentials?: string | null;
  /** Those of a change that is under way. They count together with their way, which is another entry of the log. */
  readonly next: { readonly way: string; readonly credentials: string | null } | null;
  /**
   * `[backup]` of the member that last started with a target in its file. It is never in force: a member that has no
   * target makes it a version of the configuration.
   */
  readonly offer: SettingTexts;
  /** Whether a member has done so. It happens once, so that a setting which is unset later stays unset. */
  readonly isOfferTaken?: true;
  /** The way in each member's last offer, by its ID. */
  readonly ways: Readonly<Record<number, string>>;
}

type SetupCommand =
  | {
    readonly type: "offer";
    readonly member: number;
    readonly texts: SettingTexts;
    readonly credentials: string | null;
  }
  | { readonly type: "taken" }
  /** `former` are those in force, which may be the prepared ones of a change that was interrupted. */
  | {
    readonly type: "prepare";
    readonly way: string;
    readonly credentials: string | null;
    readonly former: string | null;
  }
  | { readonly type: "commit"; readonly credentials: string | null };

export function applySetup(state: SetupState, command: SetupCommand): SetupState {
  switch (command.type) {
    case "offer":
      return {
        ...state,
        offer: command.texts,
        ways: { ...state.ways, [command.member]: wayOf({ offer: command.texts }, {}) },
        // Those of a restore count until an operator gives others.
        ...state.credentials === undefined && command.credentials && { credentials: command.credentials },
      };
    case "taken":
      return { ...state, isOfferTaken: true };
    case "prepare":
      return { ...state, credentials: command.former, next: { way: command.way, credentials: command.credentials } };
    case "commit":
      return { ...state, credentials: command.credentials, next: null };
  }
}

export const BACKUP_SETUP = valuePart<SetupState, SetupCommand, { readonly kind: "done" }>({
  id: 12,
  name: "backup_setup",
  empty: { next: null, offer: {}, ways: {} },
  apply: (state, command) => ({ state: applySetup(state, command), result: { kind: "done" } }),
});

/** The target that the cluster's settings, or else the members' files, name. Empty for no backups. */
export function targetOf({ offer }: SetupState, shared: SettingTexts): string {
  return shared[BACKUP_TARGET] ?? offer[BACKUP_TARGET] ?? "";
}

/** The settings that lead to the archive, as one text to compare. A bucket's name alone may be that of two services. */
export function wayOf({ offer }: Pick<SetupState, "offer">, shared: SettingTexts): string {
  const texts = BACKUP_TARGET in shared ? shared : { ...offer, ...shared };
  return Object.keys(texts).filter(leadsToArchive).toSorted().map((name) => `${name}=${texts[name]}`).join(" ");
}

/** Picks the backup settings from those of a cluster, and adds the credentials that go with them. */
export function setupOf(state: SetupState, shared: SettingTexts): BackupSetup {
  const { credentials = null } = state.next?.way === wayOf(state, shared) ? state.next : state;
  const texts = Object.fromEntries(Object.entries(shared).filter(([name]) => name.startsWith("backup.")));
  return { texts, credentials };
}

export function currentSetup(node: LocalNode): BackupSetup {
  return setupOf(node.state(BACKUP_SETUP), node.settings.shared);
}

/** A member's settings, which name the cluster's S3 credentials if it has any. */
export function configForBackups(node: LocalNode): NodeConfig {
  return currentSetup(node).credentials === null ? node.config : withKeptCredentials(node.config);
}
