import { isIP } from "node:net";
import { join } from "node:path";
import {
  currentUserAndGroup,
  type HostPort,
  messageOf,
  nullIfMissing,
  pathExists,
  PEER_ADDRESSES,
  readTextFileIfExists,
} from "../../../base/mod.ts";
import {
  type NamedHbaRule,
  NO_SLOT_SETTINGS,
  SLOT_SYNC_MAJOR,
  type SlotSettings,
  streamTimeoutMs,
} from "../../cluster/mod.ts";
import { checkHbaRules, findParameterFault, findStartFault, readTls, showSetting, templateDataDir } from "./checks.ts";
import { type DataDir, type InstanceOptions, type TlsFiles, writeStandbySignal } from "../host/data_dir.ts";
import { freeBytesAt, makePrivate, replaceIfChanged, writeDurably, writeIfChanged } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import {
  type Admission,
  formatHba,
  formatIdent,
  type HbaRuleSet,
  OWNED_FILE_MARK,
  type RulesFault,
  rulesToOpen,
  type UserRules,
} from "./hba.ts";
import { lastLines, runCommand } from "../host/processes.ts";
import {
  configuredLimits,
  conninfo,
  DEFAULT_SETTINGS,
  fixedSettings,
  formatSettings,
  logDestination,
  mergeAutoConf,
  ownedReason,
  retentionBytes,
  STEADY_SETTINGS,
  tlsPaths,
  tlsSettings,
  TRUE_SETTING,
  type UserParameters,
  userSettings,
} from "./settings.ts";
import { listWalFiles } from "../wal/reader.ts";

const INCLUDE_LINE = "include_if_exists 'pgraft_parameters.conf'";
/** Stores the last rule set that PostgreSQL accepted. */
const ACCEPTED_FILE = "hba_rules.json";
/** The network timeout of a clone or rewind. */
const TOOL_TIMEOUT_MS = 10_000;
/** How long an edit of a file may take. */
const EDIT_TIMEOUT_MS = 5_000;

const SAID = /^[^"]*LOG: +(syntax error|unrecognized configuration parameter "([^"]*)") in file "([^"]+)" line (\d+)/gm;
const MB = 2 ** 20;

/** The WAL retention limit while the disk can't be measured yet. */
const FALLBACK_BYTES = 1024 * MB;

/** A smaller change of the limit is not worth a reload. */
const TOLERANCE = 0.1;

/** The login that a member uses to stream, clone and rewind. */
export interface ReplicationLogin {
  /** The member's own role. */
  readonly replicationUser: string;
  /** Goes into the password file and nowhere else. */
  readonly replicationPassword: string;
}

/** Another node's PostgreSQL. */
export interface ResolvedServer extends HostPort {
  /** The IP addresses of `host`; by default the last known ones. If there are none, libpq resolves the name. */
  readonly addresses?: readonly string[];
}

/** A standby's connection to its upstream. */
export interface UpstreamConnection extends ResolvedServer {
  /** This standby's name in the sync rule (R3). */
  readonly applicationName: string;
  /** This standby's slot on the upstream. */
  readonly slotName: string;
}

/** The settings to write to the server's files. */
export interface ServerFileSettings extends ReplicationLogin {
  /** The upstream; null for none (R12). */
  readonly upstream: UpstreamConnection | null;
  /** The rule, as PostgreSQL reads it (R5). */
  readonly synchronousStandbyNames: string;
  /** Whether clients are admitted (R22). */
  readonly hba: Admission;
  /** The roles that `repair` admits, where pg_ident.conf must name each. */
  readonly roles?: readonly string[];
  /** The timeouts of the WAL stream derive from this (R40). */
  readonly failoverTimeoutMs: number;
  /** The settings for failover slots; absent if there are none. */
  readonly slots?: SlotSettings;
}

/** A configuration line that makes PostgreSQL reject all settings. */
export interface BadLine {
  readonly file: string;
  readonly line: number;
  readonly why: string;
  /** The setting's name; null if the line cannot be parsed. */
  readonly name: string | null;
}

/** Writes the server's configuration: parameters, owned settings, pg_hba rules, certificates and the password file. */
export class ConfigFiles {
  /** The owned settings that were last rendered (R27). */
  rendered: ReadonlyMap<string, string> = new Map();
  /** Why the configured certificates were rejected; null if they are in use. */
  tlsFault: string | null = null;
  /** The files named on pgraft's command line. Any other start uses the closed default files. */
  readonly hbaFile: string;
  readonly identFile: string;
  readonly #options: InstanceOptions;
  readonly #passFile: string;
  readonly #osUser = currentUserAndGroup().user;
  readonly #rules: UserRules;
  /** The role that the password file is for; empty until it is written. */
  #role = "";
  /** The users' parameters in force. */
  #parameters: ReadonlyMap<string, string>;
  #placeholders: ReadonlyMap<string, string> = new Map();
  /** The default of `max_slot_wal_keep_size`; null until the disk is measured (R41). */
  #retentionBytes: number | null = null;

  constructor(private readonly data: DataDir) {
    const { options } = data;
    this.#options = options;
    this.#passFile = join(data.runDir, "passfile");
    this.hbaFile = data.file("pgraft_hba.conf");
    this.identFile = data.file("pgraft_ident.conf");
    this.#parameters = options.parameters;
    this.#rules = { wanted: { version: 0, rules: options.hbaRules }, accepted: null, fault: null };
  }

  /** Copies the certificates, and loads the last accepted pg_hba rules, so that they survive restarts. */
  async prepare(): Promise<void> {
    await this.writeTls();
    const text = await readTextFileIfExists(join(this.data.runDir, ACCEPTED_FILE));
    const kept: HbaRuleSet & { readonly major: number } | null = JSON.parse(text ?? "null");
    if (kept?.major === this.#options.binaries.major) this.#rules.accepted = kept;
  }

  /** Writes the running server's configuration files, and returns whether any changed (R27). */
  async render(config: ServerFileSettings): Promise<boolean> {
    const options = this.#options;
    const auto = this.data.file("postgresql.auto.conf");
    // Write the password first: a walreceiver needs it for the new upstream.
    const isOtherLogin = await this.writePassFile(config, config.upstream);
    const settings = this.#ownedSettings(config);
    const hbaRules = config.hba === "open" ? rulesToOpen(this.#rules) : [];
    const changed = [
      isOtherLogin,
      await replaceIfChanged(
        this.identFile,
        formatIdent({ ...options, hbaRules }, this.#osUser, config.hba, config.roles),
      ),
      await replaceIfChanged(this.hbaFile, formatHba({ ...options, hbaRules }, config.hba)),
      await writeIfChanged(auto, mergeAutoConf(await readTextFileIfExists(auto) ?? "", settings)),
    ];
    this.rendered = settings;
    return changed.includes(true);
  }

  /** The settings that can change while the server runs, last in postgresql.auto.conf (R27). */
  #ownedSettings(
    { upstream, failoverTimeoutMs, synchronousStandbyNames, slots = NO_SLOT_SETTINGS }: ServerFileSettings,
  ): Map<string, string> {
    const sendsFeedback = slots.sendsFeedback || TRUE_SETTING.test(this.#parameters.get("hot_standby_feedback") ?? "");
    const canSync = this.#options.binaries.major >= SLOT_SYNC_MAJOR;
    const timeoutMs = streamTimeoutMs(failoverTimeoutMs);
    // Only the slot sync worker uses `dbname`. It is always set, because changing it would restart the stream.
    const source = upstream && {
      ...this.conninfo(upstream, upstream.applicationName, timeoutMs),
      // Set per connection, so that logical replication keeps the server's timeouts. The walsender of a broken
      // connection must exit soon, because it holds the standby's slot.
      options: `-c wal_sender_timeout=${2 * timeoutMs} -c tcp_user_timeout=${timeoutMs}`,
      ...canSync && { dbname: "postgres" },
    };
    const settings = new Map([
      ["primary_conninfo", source ? conninfo(source) : ""],
      ["primary_slot_name", upstream?.slotName ?? ""],
      ["synchronous_standby_names", synchronousStandbyNames],
      ["hot_standby_feedback", sendsFeedback ? "on" : "off"],
      ["log_destination", logDestination(this.#parameters)],
      ...STEADY_SETTINGS,
    ]);
    if (canSync) {
      settings.set("sync_replication_slots", slots.syncs ? "on" : "off").set(
        "synchronized_standby_slots",
        slots.standbySlots,
      );
    }
    return settings;
  }

  /** How this node reaches another PostgreSQL as its replication role. */
  conninfo(server: ResolvedServer, applicationName: string, timeoutMs = TOOL_TIMEOUT_MS): Record<string, string> {
    const { host, port, addresses = PEER_ADDRESSES.lastKnown(host) } = server;
    // libpq 14 can't match an IP address with a certificate. Channel binding still proves that the server has the password.
    const sslmode = this.#options.binaries.major < 15 && isIP(host) ? "verify-ca" : "verify-full";
    // With hostaddr, libpq uses the name only for the certificate and the password file. It is set even while DNS works,
    // because a walreceiver that hangs in a lookup would delay the next failover.
    const target = addresses.length > 0
      ? { host: addresses.map(() => host).join(), hostaddr: addresses.join() }
      : { host };
    return {
      ...target,
      port: String(port),
      user: this.#role,
      passfile: this.#passFile,
      application_name: applicationName,
      connect_timeout: "2",
      keepalives_idle: "2",
      keepalives_interval: "1",
      // On Linux this also limits the unanswered keepalives.
      tcp_user_timeout: String(timeoutMs),
      ...this.#options.tls &&
        { sslmode, channel_binding: "require", sslrootcert: tlsPaths(this.#options).ca },
    };
  }

  /**
   * Writes the password file, which only the instance's user can read, and connects as that role from now on. The
   * password is for one server alone, so a walreceiver with outdated settings can't log in at another (R12).
   */
  async writePassFile(
    { replicationUser, replicationPassword }: ReplicationLogin,
    server: HostPort | null,
  ): Promise<boolean> {
    this.#role = replicationUser;
    const fields = server &&
      [server.host, String(server.port), "*", replicationUser, replicationPassword].map((field) =>
        field.replaceAll(/([\\:])/g, "\\$1")
      );
    return await replaceIfChanged(this.#passFile, fields ? `${fields.join(":")}\n` : "");
  }

  /**
   * Writes the default files, which keep a server closed that pgraft did not start (R25). Returns whether any changed.
   */
  async writeClosed(directory = this.data.path): Promise<boolean> {
    const hba = join(directory, "pg_hba.conf");
    const ident = join(directory, "pg_ident.conf");
    await keepOriginal(hba);
    await keepOriginal(ident);
    return [
      await writeIfChanged(hba, formatHba(this.#options, "closed")),
      await writeIfChanged(ident, formatIdent(this.#options, this.#osUser, "closed")),
      await this.writeParameters(directory),
    ].includes(true);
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
    this.#parameters = parameters;
    return await this.writeParameters();
  }

  /** Returns PostgreSQL's error for invalid parameters; null if they are valid. Needs no server. */
  async checkParameters(parameters: ReadonlyMap<string, string>): Promise<string | null> {
    const { runDir, path, options: { binaries, tls } } = this.data;
    const setup = { binaries, runDir, model: await templateDataDir(path, binaries) };
    return await findParameterFault(binaries, runDir, parameters) ??
      await findStartFault(setup, parameters, tls ? tlsPaths(this.#options) : null);
  }

  /**
   * Sets the custom placeholder settings for the next write and reload. ALTER SYSTEM accepts a custom setting only if
   * it exists. Returns whether they changed.
   */
  setPlaceholders(settings: ReadonlyMap<string, string>): boolean {
    const former = formatSettings(this.#placeholders);
    this.#placeholders = settings;
    return formatSettings(settings) !== former;
  }

  /** The parameters in force, with the minimum limits from a directory's pg_control (T30). */
  async given(directory = this.data.path): Promise<UserParameters> {
    const control = await this.data.control(directory);
    return {
      parameters: this.#parameters,
      least: control?.leastSettings ?? new Map(),
      major: this.#options.binaries.major,
    };
  }

  /** The configured values of the limits that a standby must at least match (T30). */
  get limits(): Map<string, number> {
    return configuredLimits(this.#parameters, this.#options.binaries.major);
  }

  /** The settings for a start with the configured limits, even if those in pg_control and in the files are higher. */
  get loweredSettings(): Map<string, string> {
    const given = { parameters: this.#parameters, least: new Map(), major: this.#options.binaries.major };
    return new Map([...fixedSettings(given), ...this.limits].map(([name, value]) => [name, String(value)]));
  }

  /** The limits that are higher in pg_control than configured. Only a primary can lower them (T30). */
  async settingsToLower(): Promise<string[]> {
    const { least } = await this.given();
    const { limits } = this;
    return [...least].filter(([name, value]) => (limits.get(name) ?? value) < value).map(([name]) => name);
  }

  /** Writes the parameters in force where the server reads them; returns whether that changed anything. */
  async writeParameters(directory = this.data.path): Promise<boolean> {
    const given = await this.given(directory);
    if (this.#retentionBytes === null) await this.measureRetention(0);
    const tls = this.#options.tls ? tlsSettings(this.#options) : {};
    const settings = new Map([
      ...DEFAULT_SETTINGS,
      ["max_slot_wal_keep_size", `${Math.floor((this.#retentionBytes ?? FALLBACK_BYTES) / MB)}MB`],
      ...userSettings(given),
      ...fixedSettings(given),
      ...this.#placeholders,
      ...Object.entries(tls),
    ]);
    const wrote = await writeIfChanged(
      join(directory, "pgraft_parameters.conf"),
      `${OWNED_FILE_MARK}\n${formatSettings(settings)}`,
    );
    return await includeParameters(directory) || wrote;
  }

  /** Measures the disk, and returns whether the WAL retention limit of slots has changed (R41). */
  async measureRetention(neededBytes: number): Promise<boolean> {
    const roomBytes = await nullIfMissing(measureRoom(this.data));
    if (roomBytes === null) return false;
    const bytes = retentionBytes(roomBytes, neededBytes);
    const former = this.#retentionBytes;
    if (former !== null && Math.abs(bytes - former) < TOLERANCE * former) return false;
    this.#retentionBytes = bytes;
    return true;
  }

  /**
   * Copies the certificates for PostgreSQL, which rereads them at a reload; returns whether any changed. Invalid ones
   * would prevent the next start, so the previous ones are kept.
   */
  async writeTls(): Promise<boolean> {
    const { tls, runDir, log } = this.#options;
    if (!tls) return false;
    const paths = tlsPaths(this.#options);
    let texts: TlsFiles;
    try {
      texts = await readTls(tls);
      this.tlsFault = null;
    } catch (error) {
      const why = messageOf(error);
      if (!await pathExists(paths.key)) throw error;
      if (why !== this.tlsFault) log("error", `${why}. The ones before stay in use`);
      this.tlsFault = why;
      return false;
    }
    await makePrivate(join(runDir, "tls"));
    return [
      await writeIfChanged(paths.cert, texts.cert),
      await writeIfChanged(paths.key, texts.key),
      await writeIfChanged(paths.ca, texts.ca),
    ].includes(true);
  }

  /** Sets the wanted pg_hba rules. They replace the accepted ones only after `validateWantedRules`. */
  wantRules(rules: HbaRuleSet): void {
    this.#rules.wanted = rules;
  }

  /** The newest set that PostgreSQL accepted, or null. */
  get acceptedRules(): HbaRuleSet | null {
    return this.#rules.accepted;
  }

  /**
   * Has PostgreSQL parse the wanted rules. The first match decides, so a set never applies in part. An accepted set is
   * stored durably, and the next `render` writes it. A rejected set changes nothing.
   */
  async validateWantedRules(like?: string): Promise<RulesFault | null> {
    const rules = this.#rules;
    const { wanted, accepted } = rules;
    const isSame = JSON.stringify(accepted?.rules) === JSON.stringify(wanted.rules);
    const why = isSame ? null : await this.checkRules(wanted.rules, like);
    rules.fault = why === null
      ? null
      : { why: `PostgreSQL refuses the pg_hba rules: ${why}`, isShut: accepted === null };
    if (rules.fault || isSame && accepted?.version === wanted.version) return rules.fault;
    const kept = { ...wanted, major: this.#options.binaries.major };
    await writeDurably(join(this.data.runDir, ACCEPTED_FILE), `${JSON.stringify(kept)}\n`);
    rules.accepted = wanted;
    return null;
  }

  /**
   * Returns why PostgreSQL would refuse the rules, or null. It needs no server, and is faster with a data directory
   * `like` the real one.
   */
  async checkRules(rules: readonly NamedHbaRule[], like = this.data.path): Promise<string | null> {
    const { runDir, path, options: { binaries } } = this.data;
    const faults = await checkHbaRules({ binaries, runDir, model: await templateDataDir(like, binaries) }, rules, path);
    return faults.length === 0
      ? null
      : faults.map(({ name, why }) => name === null ? why : `the rule "${name}" is wrong: ${why}`).join("; ");
  }

  /**
   * Finds the lines that prevent a start. It uses `postgres -C`, because any client can inject text into the server
   * log.
   */
  async findUnreadableLines(): Promise<BadLine[]> {
    const { stderr } = await showSetting(this.#options.binaries, this.data.path, "server_version");
    return [...stderr.matchAll(SAID)].map(([, why = "", name = null, file = "", line]) => ({
      file,
      line: Number(line),
      why,
      name,
    }));
  }

  /**
   * After a start has failed for `why`, comments out the lines of ALTER SYSTEM that are shown to be the cause. Returns
   * whether there were any.
   */
  async disableFatalAlterations(why: string): Promise<boolean> {
    const file = this.data.file("postgresql.auto.conf");
    const lines = (await readTextFileIfExists(file) ?? "").split("\n").flatMap((text, at) => {
      const [, name, quoted = ""] = /^([\w.]+) = '(.*)'$/.exec(text) ?? [];
      if (!name || this.rendered.has(name) || ownedReason(name)) return [];
      return { line: at + 1, setting: [name, quoted.replaceAll(/(['\\])\1/g, "$1")] as const };
    });
    const faultWith = (some: typeof lines): Promise<string | null> =>
      this.checkParameters(new Map([...this.#parameters, ...some.map(({ setting }) => setting)]));
    const failsTrial = lines.length > 0 && await faultWith(lines) !== null && await faultWith([]) === null;
    const bad: BadLine[] = [];
    for (const one of lines) {
      const [name] = one.setting;
      // A trial takes hardly any memory, so it can't show these.
      const isTooLarge = /^(?:shared_buffers|huge_pages)$/.test(name) &&
        /could not (?:map|create) .*shared memory/.test(why);
      const fault = isTooLarge ? "there is not enough memory" : failsTrial ? await faultWith([one]) : null;
      if (fault !== null) bad.push({ file, line: one.line, name: null, why: `ALTER SYSTEM set ${name}: ${fault}` });
    }
    await this.disableBadLines(bad);
    return bad.length > 0;
  }

  /**
   * Comments out lines that make PostgreSQL reject all settings. Otherwise its upstream could not be changed or
   * cleared, which would block a failover (R12).
   */
  async disableBadLines(bad: readonly BadLine[]): Promise<void> {
    for (const [file, lines] of Map.groupBy(bad, (one) => one.file)) {
      await commentOut(file, lines.map(({ line }) => line));
      for (const { line, why, name } of lines) {
        // Drop an unknown user parameter, or pgraft would write it again.
        const known = new Map([...this.#parameters].filter(([one]) => one.toLowerCase() !== name?.toLowerCase()));
        const isUsers = known.size < this.#parameters.size;
        this.#parameters = known;
        this.#options.log(
          "warning",
          isUsers
            ? `PostgreSQL does not know the parameter "${name}", which is left out: correct it in [postgresql.parameters], or with pgraft ctl config set`
            : `Line ${line} of "${file}" kept PostgreSQL from all of its settings (${why}), and is a comment now: correct it`,
        );
      }
    }
  }
}

async function commentOut(file: string, lines: readonly number[]): Promise<void> {
  const edits = lines.flatMap((line) => ["-e", `${line}s/^/# pgraft: /`]);
  const { code, stderr } = await runCommand("sed", ["-i", ...edits, "--", await Deno.realPath(file)], {
    timeoutMs: EDIT_TIMEOUT_MS,
  });
  if (code === 0) return;
  throw new InstanceError(
    "bad_setting",
    `PostgreSQL takes no setting at all for the sake of line ${lines.join(", ")} of "${file}", ` +
      `which could not be changed (${lastLines(stderr)}): correct it`,
  );
}

/** The free space plus the WAL on the disk. */
export async function measureRoom(data: DataDir): Promise<number | null> {
  const control = await data.control();
  if (!control) return null;
  const files = await listWalFiles(data.path, /^[0-9A-F]{24}$/);
  return await freeBytesAt(data.file("pg_wal")) + files.length * control.segmentBytes;
}

/** Backs up a file of an adopted directory, once. */
export async function keepOriginal(path: string): Promise<void> {
  const former = await readTextFileIfExists(path);
  if (former === null || former.startsWith(OWNED_FILE_MARK)) return;
  const copy = `${path}.before-pgraft`;
  if (!await pathExists(copy)) await writeDurably(copy, former);
}

async function includeParameters(dataDir: string): Promise<boolean> {
  const path = join(dataDir, "postgresql.conf");
  const former = await readTextFileIfExists(path) ?? "";
  if (former.trimEnd().endsWith(INCLUDE_LINE)) return false;
  const lines = former.split("\n").filter((line) => line.trim() !== INCLUDE_LINE);
  const text = `${lines.join("\n").trimEnd()}\n\n${INCLUDE_LINE}\n`;
  await writeDurably(path, text.trimStart());
  return true;
}
