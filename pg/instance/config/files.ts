/**
 * Writes a server's configuration files.
 *
 * `pgraft_parameters.conf`, which postgresql.conf includes last, holds the user's parameters and the defaults. The end
 * of `postgresql.auto.conf` holds the replication settings, where they override ALTER SYSTEM (R27).
 *
 * `pgraft_hba.conf` and `pgraft_ident.conf` hold the current access rules, and only pgraft's command line names them.
 * The standard `pg_hba.conf` always rejects clients, so a server that someone else starts cannot serve any (R25).
 *
 * @module
 */
import { join } from "node:path";
import { currentUserAndGroup, pathExists, readTextFileIfExists } from "../../../base/mod.ts";
import { type NamedHbaRule, NO_SLOT_SETTINGS, SLOT_SYNC_MAJOR, type SlotSettings } from "../../cluster/mod.ts";
import { type DataDir, writeStandbySignal } from "../host/data_dir.ts";
import { replaceIfChanged, writeDurably, writeIfChanged } from "../host/disk.ts";
import { ACTIVE_HBA_FILE, ACTIVE_IDENT_FILE } from "../host/layout.ts";
import type { InstanceOptions } from "../host/options.ts";
import { type BadLine, commentOut, findFatalAlterations } from "./bad_lines.ts";
import { CertificateCopies } from "./certificates.ts";
import { formatHba, formatIdent, type HbaAccess, OWNED_FILE_MARK } from "./hba.ts";
import { ParameterFile } from "./parameter_file.ts";
import { primaryConninfo, type ReplicationLogin, type UpstreamConnection, writePassFile } from "./replication_login.ts";
import { logDestination, STEADY_SETTINGS } from "./settings.ts";
import { mergeAutoConf, TRUE_SETTING } from "./syntax.ts";
import { type HbaRuleSet, type RulesFault, rulesToOpen, UserRuleStore } from "./user_rules.ts";

/** The settings to write to the server's files. */
export interface ServerFileSettings extends ReplicationLogin {
  /** The server to stream from; null to stream from none. */
  readonly upstream: UpstreamConnection | null;
  /** The value of `synchronous_standby_names`. */
  readonly synchronousStandbyNames: string;
  /** Whether clients are admitted. */
  readonly hba: HbaAccess;
  /** The roles to admit if `hba` is "repair". Needed only before PostgreSQL 16, whose pg_ident.conf added `all`. */
  readonly roles?: readonly string[];
  /** The timeouts of the WAL stream derive from this. */
  readonly failoverTimeoutMs: number;
  /** The settings for failover slots; absent if there are none. */
  readonly slots?: SlotSettings;
}

/** Writes the server's configuration: parameters, owned settings, pg_hba rules, certificates and the password file. */
export class ConfigFiles {
  readonly parameters: ParameterFile;
  readonly certificates: CertificateCopies;
  /** The files named on pgraft's command line. Any other start uses the closed default files. */
  readonly hbaFile: string;
  readonly identFile: string;
  readonly #options: InstanceOptions;
  readonly #osUser = currentUserAndGroup().user;
  readonly #rules: UserRuleStore;
  #rendered: ReadonlyMap<string, string> = new Map();

  constructor(private readonly data: DataDir) {
    this.parameters = new ParameterFile(data);
    this.certificates = new CertificateCopies(data.options);
    this.hbaFile = data.file(ACTIVE_HBA_FILE);
    this.identFile = data.file(ACTIVE_IDENT_FILE);
    this.#options = data.options;
    this.#rules = new UserRuleStore(data);
  }

  /** The settings that `render()` last wrote to postgresql.auto.conf. */
  get rendered(): ReadonlyMap<string, string> {
    return this.#rendered;
  }

  /** Copies the certificates, and loads the last accepted pg_hba rules, so that they survive restarts. */
  async prepare(): Promise<void> {
    await this.certificates.refresh();
    await this.#rules.load();
  }

  /** Writes the running server's configuration files, and returns whether any changed. The caller reloads. */
  async render(config: ServerFileSettings): Promise<boolean> {
    const options = this.#options;
    const autoConf = this.data.file("postgresql.auto.conf");
    // Write the password first: a walreceiver needs it for the new upstream.
    const wrotePassword = await writePassFile(this.data, config, config.upstream);
    const settings = this.#ownedSettings(config);
    const hbaRules = config.hba === "open" ? rulesToOpen(this.#rules.state) : [];
    const ident = formatIdent({ ...options, hbaRules }, this.#osUser, config.hba, config.roles);
    const wroteIdent = await replaceIfChanged(this.identFile, ident);
    const wroteHba = await replaceIfChanged(this.hbaFile, formatHba({ ...options, hbaRules }, config.hba));

    const merged = mergeAutoConf(await readTextFileIfExists(autoConf) ?? "", settings);
    const wroteSettings = await writeIfChanged(autoConf, merged);
    this.#rendered = settings;
    return wrotePassword || wroteIdent || wroteHba || wroteSettings;
  }

  /** The settings that can change while the server runs, last in postgresql.auto.conf (R27). */
  #ownedSettings(config: ServerFileSettings): Map<string, string> {
    const { upstream, replicationUser, failoverTimeoutMs, synchronousStandbyNames, slots = NO_SLOT_SETTINGS } = config;
    const { configured } = this.parameters;
    const sendsFeedback = slots.sendsFeedback || TRUE_SETTING.test(configured.get("hot_standby_feedback") ?? "");

    const settings = new Map([
      ["primary_conninfo", upstream ? primaryConninfo(this.data, upstream, replicationUser, failoverTimeoutMs) : ""],
      ["primary_slot_name", upstream?.slotName ?? ""],
      ["synchronous_standby_names", synchronousStandbyNames],
      ["hot_standby_feedback", sendsFeedback ? "on" : "off"],
      ["log_destination", logDestination(configured)],
      ...STEADY_SETTINGS,
    ]);
    if (this.#options.binaries.major >= SLOT_SYNC_MAJOR) {
      settings.set("sync_replication_slots", slots.syncs ? "on" : "off");
      settings.set("synchronized_standby_slots", slots.standbySlots);
    }
    return settings;
  }

  /**
   * Writes the standard pg_hba.conf and pg_ident.conf, which reject clients, and the parameter file. Returns whether
   * any changed.
   */
  async writeClosed(directory = this.data.path): Promise<boolean> {
    const hba = join(directory, "pg_hba.conf");
    const ident = join(directory, "pg_ident.conf");
    await keepOriginal(hba);
    await keepOriginal(ident);
    const wroteHba = await writeIfChanged(hba, formatHba(this.#options, "closed"));
    const wroteIdent = await writeIfChanged(ident, formatIdent(this.#options, this.#osUser, "closed"));
    const wroteParameters = await this.parameters.write(directory);
    return wroteHba || wroteIdent || wroteParameters;
  }

  /**
   * Ensures that any start of the directory is a closed standby (R25). Returns whether a configuration file changed.
   */
  async writeClosedStandby(directory = this.data.path): Promise<boolean> {
    const changed = await this.writeClosed(directory);
    await writeStandbySignal(directory);
    return changed;
  }

  /** Writes new user parameters; returns whether the files changed. The caller reloads. */
  async configure(parameters: ReadonlyMap<string, string>): Promise<boolean> {
    this.parameters.replace(parameters);
    return await this.parameters.write();
  }

  /**
   * The limits, such as `max_connections`, that are higher in pg_control than configured. Only a primary can lower
   * them, because a standby's limits must be at least those of its primary (T30).
   */
  async settingsToLower(): Promise<string[]> {
    const recordedLimits = (await this.parameters.withStandbyLimits()).least;
    const { limits } = this.parameters;
    const names: string[] = [];
    for (const [name, recorded] of recordedLimits) {
      const configured = limits.get(name);
      if (configured !== undefined && configured < recorded) names.push(name);
    }
    return names;
  }

  /** Sets the wanted pg_hba rules. They replace the accepted ones only after `validateWantedRules`. */
  wantRules(rules: HbaRuleSet): void {
    this.#rules.setWanted(rules);
  }

  /** The newest set that PostgreSQL accepted, or null. */
  get acceptedRules(): HbaRuleSet | null {
    return this.#rules.state.accepted;
  }

  /** Validates the wanted rules. The next `render()` writes an accepted set; a rejected set changes nothing. */
  validateWantedRules(templateDir?: string): Promise<RulesFault | null> {
    return this.#rules.validate(templateDir);
  }

  /** Returns why PostgreSQL would reject the rules, or null. It needs no running server. */
  checkRules(rules: readonly NamedHbaRule[]): Promise<string | null> {
    return this.#rules.check(rules);
  }

  /** Comments out the ALTER SYSTEM settings that made a start fail with `error`. Returns whether there were any. */
  async disableFatalAlterations(error: string): Promise<boolean> {
    const badLines = await findFatalAlterations(this.data.file("postgresql.auto.conf"), {
      error,
      rendered: this.rendered,
      tryWith: (alterations) => {
        const parameters = new Map(this.parameters.configured);
        for (const { name, value } of alterations) parameters.set(name, value);
        return this.parameters.check(parameters);
      },
    });
    await this.disableBadLines(badLines);
    return badLines.length > 0;
  }

  /**
   * Comments out lines that make PostgreSQL reject all settings. Otherwise its upstream could not be changed or
   * cleared, which would block a failover (R12).
   */
  async disableBadLines(badLines: readonly BadLine[]): Promise<void> {
    for (const [file, lines] of Map.groupBy(badLines, ({ file }) => file)) {
      await commentOut(file, lines.map(({ line }) => line));
      for (const { line, why, name } of lines) {
        // Drop an unknown user parameter, or pgraft would write it again.
        const isUserParameter = name !== null && this.parameters.remove(name);
        if (isUserParameter) {
          this.#options.log("warning", "unknown_parameter_ignored", "Ignoring an unrecognized parameter", {
            parameter: name,
            hint: "Correct it in [postgresql.parameters], or with pgraft ctl config set.",
          });
        } else {
          this.#options.log("warning", "config_line_disabled", "Commented out an invalid configuration line", {
            file,
            line,
            reason: why,
          });
        }
      }
    }
  }
}

/** Backs up a file that pgraft did not write as `PATH.before-pgraft`. An existing backup is never overwritten. */
export async function keepOriginal(path: string): Promise<void> {
  const previous = await readTextFileIfExists(path);
  if (previous === null || previous.startsWith(OWNED_FILE_MARK)) return;
  const copy = `${path}.before-pgraft`;
  if (!await pathExists(copy)) await writeDurably(copy, previous);
}
