import { Buffer } from "node:buffer";
import { cp, readFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import {
  commandWord,
  destroy,
  destroyPath,
  type Expendable,
  formatRoundedBytes,
  listNames,
  messageOf,
  pathExists,
  pollUntil,
  present,
  quoteIdentifier,
  quoteLiteral,
  readTextFileIfExists,
  removeIfThere,
  sendSignal,
  syncPath,
} from "../../base/mod.ts";
import { type Programs, SLOT_SYNC_MAJOR, type UpgradeRequest } from "../cluster/mod.ts";
import {
  backupFrames,
  type Binaries,
  type Bootstrap,
  checkHbaRules,
  clientEnvironment,
  CLOCK,
  commandFailed,
  type Connections,
  CONTROL_FILE,
  type DataDir,
  dataMajor,
  findBinaries,
  findRememberedBinaries,
  formatSettings,
  holdsWithin,
  InstanceError,
  KILL_TIMEOUT_MS,
  killProcessesIn,
  listBackup,
  locationsOf,
  LOGIN_TRIGGER_MAJOR,
  makePrivate,
  parseMountPoints,
  postgresPidsIn,
  rememberBinaries,
  renameDurably,
  runCommand,
  type ShutdownCheckpoint,
  SLOT_PREFIX,
  sqlStateOf,
  syncRaceFixedIn,
  totalBytesOf,
  type Wal,
  writeBackup,
  writeDurably,
  writeStandbySignal,
} from "../instance/mod.ts";
import { findChangedRelation } from "./verify.ts";
import { receiveUpgrade, relationOf, upgradeFrames } from "./stream.ts";

const MIB = 1024 * 1024;
/** Room for WAL and for the empty database. */
const SPARE_BYTES = 256 * MIB;
/** The primary keeps a copy of the catalogs, and their upgraded form twice. */
const CATALOG_COPIES = 3;
/** A step that runs for a day is considered stuck. The cluster limits the pause. */
const STEP_TIMEOUT_MS = 24 * 3_600_000;
const QUERY = { timeoutMs: 60_000 };
/** A consumer that is not asked reports every ten seconds, by default. */
const CONFIRM_WAIT = { timeoutMs: 15_000, everyMs: 100 };
/** A new slot waits for prepared transactions, which pg_upgrade then refuses. */
const SLOT_WAIT_MS = 1000;
const MAX_SHOWN_LINES = 12;
const MAX_JOBS = 8;
/** What follows a check of pg_upgrade that ends with a warning. */
const WARNING = / warning\n([^]*?)(?=^Checking|^Creating|^If pg_upgrade)/gm;
/** What pg_upgrade does not carry over: configuration, certificates and the copy's mark. */
const CARRIED_OVER = /\.(conf|crt|crl|key|pem)$|^conf\.d$|^pgraft_copy$/;
/** What PostgreSQL and pgraft keep in a data directory. */
const OWN_FILES =
  /^(pg_|pgraft_|pgsql_tmp|postmaster\.|backup_|tablespace_map|current_logfiles)|^(base|global|PG_VERSION|promote)$|\.(signal|tmp|before-pgraft)$/;
/**
 * No standby confirms commits, no subscription or other worker may write, and 17.0 to 17.5 refuse a limit on slots. Little
 * memory starts sooner, and a rehearsal must not take that of the server beside it.
 */
const ALONE = [
  "synchronous_standby_names=",
  "max_logical_replication_workers=0",
  "max_worker_processes=0",
  "max_slot_wal_keep_size=-1",
  "logging_collector=off",
  "shared_buffers=128MB",
  "huge_pages=off",
];
const AS_COPY = [...ALONE, "archive_mode=off"];
/** What the old server writes during pg_upgrade is read afterwards. */
const KEEPS_WAL = "wal_keep_size=1TB";

const DATABASES = "select datname as name from pg_catalog.pg_database where datallowconn and datconnlimit <> -2";
/**
 * The libraries and extensions that a database needs, and the files that hold its rows. 2613 and 2683 have large objects.
 * A relation that is dropped meanwhile has no path, and a name in SQL_ASCII may have no form in UTF-8.
 * Any role may set `local_preload_libraries`, so only the names count that PostgreSQL would load for it.
 */
const CONTENTS = `
select distinct 'library' as kind, probin as name from pg_catalog.pg_proc where oid >= 16384 and probin <> ''
union all select 'library', case when setting like 'local%' and name !~ '/' then '$libdir/plugins/' else '' end || name
  from pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) setting,
    pg_catalog.regexp_split_to_table(
      pg_catalog.translate(pg_catalog.split_part(setting, '=', 2), '" ', ''), ',') name
  where setting ~ '^session_preload_libraries=' and name <> ''
    or setting ~ '^local_preload_libraries=' and name ~ '^([$]libdir/plugins/)?[^/]+$'
union all select 'library', plugin from pg_catalog.pg_replication_slots
  where plugin is not null and pg_catalog.current_setting('server_version_num')::int >= ${SLOT_SYNC_MAJOR * 10_000}
union all select 'extension', extname from pg_catalog.pg_extension where extname <> 'pgraft'
union all select 'relation', pg_catalog.concat(pg_catalog.pg_relation_filepath(oid), ' ', case
    when pg_catalog.getdatabaseencoding() = 'SQL_ASCII' then 'OID ' || oid else oid::pg_catalog.regclass::pg_catalog.text end)
  from pg_catalog.pg_class where relkind in ('r', 'm', 'i', 't') and (oid >= 16384 or oid in (2613, 2683))`;
/** The SQLSTATEs of a login to a database whose name or encoding has no form in UTF-8. */
const UNREACHABLE = ["3D000", "0A000"];
const LOCALE = `
select pg_catalog.pg_encoding_to_char(encoding) as encoding, datcollate as "lc-collate", datctype as "lc-ctype"
from pg_catalog.pg_database where datname = 'template0'`;
const DEFAULTS = `
select name, coalesce(boot_val, '') as value from pg_catalog.pg_settings
where source = 'default' and context <> 'internal' and name !~ '[.]' and category <> 'Developer Options'`;
const LOGICAL_SLOTS =
  "select slot_name as name, active, plugin from pg_catalog.pg_replication_slots where slot_type = 'logical' and not temporary";
const FLUSHED = "select pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text as lsn";
const SLOTS_BEFORE = `${LOGICAL_SLOTS} and (confirmed_flush_lsn >= $1::pg_catalog.text::pg_catalog.pg_lsn) is not true`;
const PHYSICAL_SLOTS = `
select slot_name as name from pg_catalog.pg_replication_slots
where slot_type = 'physical' and not temporary and not pg_catalog.starts_with(slot_name, '${SLOT_PREFIX}')`;
const STANDBY_SLOTS = `
select slot_name as name from pg_catalog.pg_replication_slots slot
where slot_type = 'logical' and not temporary and pg_catalog.to_jsonb(slot) ->> 'synced' is distinct from 'true'`;
const ORIGINS = "select roname as name from pg_catalog.pg_replication_origin where roname !~ '^pg_'";
const SUBSCRIPTIONS = "select subname as name from pg_catalog.pg_subscription";
/** What goes on at the other end of logical replication is not rolled back, and would skip rows afterwards. */
const UNREVERSIBLE = `
select 'the subscription ' || subname as name from pg_catalog.pg_subscription where subenabled
union all select 'the failover slot ' || slot_name from pg_catalog.pg_replication_slots slot
  where pg_catalog.to_jsonb(slot) ->> 'failover' = 'true'`;
const SETTINGS = "select pg_catalog.lower(name) as name from pg_catalog.pg_settings";
const OUTDATED = `
select name from pg_catalog.pg_available_extensions where installed_version <> default_version and name <> 'pgraft'`;

interface Contents {
  readonly library: ReadonlySet<string>;
  readonly extension: ReadonlySet<string>;
  /** The names, by the path of the first file. */
  readonly relation: ReadonlyMap<string, string>;
}

/** What is beside the data directory. `linked` is the system identifier of a whole and durable new directory. */
interface StagedFiles {
  readonly isStaged: boolean;
  readonly linked: string | null;
  readonly hasFormer: boolean;
}

/** What a member has found before an upgrade. */
export interface Preparation {
  readonly major: number;
  /** How long pg_upgrade took in the rehearsal; null on a standby. */
  readonly rehearsalMs: number | null;
  readonly hasChecksums?: boolean;
  readonly notes: readonly string[];
}

/**
 * The files of a major upgrade in place (R44). The new directory is made in a staging directory, and shares the
 * tables' files with the old one. So the old one can start until the new one has, and never afterwards.
 */
export class MajorUpgrade {
  readonly #staging: string;
  readonly #newDir: string;
  /** The rehearsal's copy of the catalogs. */
  readonly #copyDir: string;
  /** Holds the new system identifier. It is written when the new directory is whole and durable. */
  readonly #mark: string;
  /** A standby's old pg_control, as it was when it proved that it had all of the data. */
  readonly #proof: string;
  /** Where the old directory stays until the operator finishes the upgrade. */
  readonly #formerDir: string;
  /** The relations at the last preparation. */
  #names: Contents["relation"] = new Map();
  #files: StagedFiles = { isStaged: false, linked: null, hasFormer: false };

  constructor(
    private readonly data: DataDir,
    private readonly connections: Connections,
    private readonly bootstrap: Bootstrap,
    private readonly wal: Wal,
  ) {
    this.#staging = `${data.path}.pgraft-upgrade`;
    this.#newDir = join(this.#staging, "new");
    this.#copyDir = join(this.#staging, "copy");
    this.#mark = join(this.#staging, "linked");
    this.#proof = join(this.#staging, "proof");
    this.#formerDir = `${data.path}.pgraft-former`;
  }

  view(): StagedFiles & { readonly major: number } {
    return { ...this.#files, major: this.data.options.binaries.major };
  }

  /** Ends what an earlier agent has left running, and makes the old directory whole again. */
  async recover(): Promise<void> {
    if (await pathExists(this.#staging)) await this.#endPrograms();
    await this.#look();
  }

  async #look(): Promise<void> {
    this.#files = {
      isStaged: await pathExists(this.#staging),
      linked: await pathExists(this.#newDir) ? await readTextFileIfExists(this.#mark) : null,
      hasFormer: await pathExists(this.#formerDir),
    };
  }

  /** pg_upgrade runs its servers without a TCP port, so no client has reached them (R25). */
  async #endPrograms(): Promise<void> {
    const { path } = this.data;
    for (const directory of [this.#staging, this.#newDir, this.#copyDir]) await killProcessesIn(directory);
    const running = join(this.#staging, "running");
    if (await pathExists(running)) {
      await this.#stopOldServer();
      this.wal.forgetSearch();
      await writeStandbySignal(path);
    }
    const control = join(path, CONTROL_FILE);
    if (await pathExists(`${control}.old`) && !await pathExists(control)) {
      await renameDurably(`${control}.old`, control);
    }
    await removeIfThere(running);
  }

  /** A clean shutdown keeps the unlogged tables. */
  async #stopOldServer(): Promise<void> {
    const { path } = this.data;
    const pid = parseInt(await readTextFileIfExists(join(path, "postmaster.pid")) ?? "", 10);
    if (postgresPidsIn(path).includes(pid)) sendSignal(pid, "SIGINT");
    if (!await holdsWithin(KILL_TIMEOUT_MS, () => postgresPidsIn(path).length === 0)) {
      await killProcessesIn(path, postgresPidsIn);
    }
  }

  /** Checks the new programs against this member's data, and on the primary rehearses, while the server runs. */
  async prepare(request: UpgradeRequest, isPrimary: boolean, signal: AbortSignal): Promise<Preparation> {
    const { to } = request;
    const { runDir, options: { binaries: old } } = this.data;
    const binaries = await findBinaries(to.binDir, to.major);
    await checkPrograms(old, binaries);
    await this.discard();
    await this.dropFormer();
    const contents = await this.#listContents();
    this.#names = contents.relation;
    await this.#checkRoom(binaries, contents);
    await this.#checkSubscriptions();
    await this.#checkRequest(request);
    for (const one of [old, binaries]) await rememberBinaries(runDir, one);
    await makePrivate(this.#staging);
    await this.#look();
    await this.#tryLink();
    await this.#refuseInnerPlaces();
    await this.#makeEmptyDatabase(binaries, request, signal);
    const settings = await this.#tryLibraries(binaries, contents, signal);
    await this.#tryHbaRules(binaries);
    const { hasChecksums } = present(await this.data.control(), "the pg_control of a running server");
    const lost = [
      ...await this.#noteOtherFiles(),
      ...await this.#noteLoss("physical slots", PHYSICAL_SLOTS),
      ...isPrimary
        ? await this.#noteLoss("replication origins", ORIGINS)
        : await this.#noteLoss("logical slots of a standby", STANDBY_SLOTS),
    ];
    if (!isPrimary) {
      await this.discard();
      return { major: binaries.major, rehearsalMs: null, hasChecksums, notes: lost };
    }
    const notes = [...lost, ...await this.#slotNotes(), ...await this.#settingNotes(settings)];
    const { rehearsalMs, warnings } = await this.#rehearse(binaries, contents, signal);
    await this.#makeEmptyDatabase(binaries, request, signal);
    // Otherwise the pause would wait for what the rehearsal has written.
    await syncFileSystems(this.#newDir);
    await this.#requireConfirmingConsumers(signal);
    return { major: binaries.major, rehearsalMs, hasChecksums, notes: [...notes, ...warnings] };
  }

  async #noteLoss(what: string, query: string): Promise<string[]> {
    const names = await this.#listNames(query);
    return names.length > 0 ? [`These ${what} do not come along: ${names.join(", ")}`] : [];
  }

  async #noteOtherFiles(): Promise<string[]> {
    const { path } = this.data;
    const others = (await Array.fromAsync(Deno.readDir(path))).filter(({ name, isSymlink }) =>
      CARRIED_OVER.test(name) ? isSymlink : !OWN_FILES.test(name)
    );
    if (others.length === 0) return [];
    const names = others.map(({ name }) => name).sort().slice(0, MAX_SHOWN_LINES).join(", ");
    return [
      `Of "${path}", these do not come along, or only as a copy in place of a link: ${names}. Take them from "${this.#formerDir}" before you finish the upgrade`,
    ];
  }

  /** The new build may lack a method, as PAM or LDAP, or the new directory an `@file`. It would then admit nobody. */
  async #tryHbaRules(binaries: Binaries): Promise<void> {
    const { path, runDir } = this.data;
    const lines = (await Deno.readTextFile(this.data.file("pgraft_hba.conf"))).replaceAll(`@${path}/`, "@").split("\n");
    const rules = lines.map((rule, at) => ({ name: `line ${at + 1}`, rule })).filter(({ rule }) => /^\s*\w/.test(rule));
    const [fault] = await checkHbaRules({ binaries, runDir, model: this.#newDir }, rules, this.#newDir);
    if (!fault) return;
    const rule = fault.name ?? "a line";
    throw new Error(
      `PostgreSQL ${binaries.major} refuses ${rule} of pgraft_hba.conf (${fault.why}): ` +
        "change that rule with pgraft ctl config edit, or install a build that has the method. " +
        "An @file in the data directory comes along only if its name ends in .conf",
    );
  }

  async #checkRequest({ keepsOld, settings = {} }: UpgradeRequest): Promise<void> {
    const known = (await this.#listNames(SETTINGS)).find((name) => Object.hasOwn(settings, name));
    if (known) {
      throw new Error(`The old version knows ${known} too: leave it out of --set, and use pgraft ctl config set`);
    }
    const [obstacle] = keepsOld ? await this.#listNames(UNREVERSIBLE) : [];
    if (obstacle === undefined) return;
    throw new Error(
      `After a rollback, ${obstacle} would skip rows: leave --keep-old out, or disable subscriptions and drop such slots until you have finished the upgrade`,
    );
  }

  /** The rehearsal links only within the staging directory. */
  async #tryLink(): Promise<void> {
    const { path } = this.data;
    const link = join(this.#staging, "link");
    await Deno.link(this.data.file("PG_VERSION"), link).catch((cause) => {
      throw new Error(
        `The files in "${path}" can't be linked beside it (${messageOf(cause).split(" (os error")[0]}). ` +
          "If it is a mount point, move the data into a directory below that, and set data_dir in [postgresql]",
        { cause },
      );
    });
    await Deno.remove(link);
  }

  /** The data directory is renamed after the commit, and would take them along. */
  async #refuseInnerPlaces(): Promise<void> {
    const path = await Deno.realPath(this.data.path);
    const walLink = join(path, "pg_wal");
    const linked = [...await locationsOf(path), ...(await Deno.lstat(walLink)).isSymlink ? [walLink] : []];
    const mounts = parseMountPoints(await readTextFileIfExists("/proc/self/mountinfo") ?? "");
    const places = [
      ...mounts,
      ...await Promise.all(linked.map((one) => Deno.realPath(resolve(path, "pg_tblspc", one)))),
    ];
    const inner = places.find((one) => one.startsWith(`${path}/`));
    if (inner === undefined) return;
    throw new Error(
      `"${inner}" is a tablespace, a mount point or linked WAL within the data directory, which the upgrade replaces: move it out of there`,
    );
  }

  /** From 17 on, pg_upgrade takes a logical slot along only if its consumer has confirmed all WAL at the shutdown. */
  async #requireConfirmingConsumers(signal: AbortSignal): Promise<void> {
    if (this.data.options.binaries.major < SLOT_SYNC_MAJOR) return;
    const late = await this.connections.session(QUERY, async (run) => {
      const [{ lsn = "" } = {}] = await run<{ lsn?: string }>(FLUSHED);
      let names: string[] = [];
      await pollUntil(async () => {
        names = (await run<{ name: string }>(SLOTS_BEFORE, lsn)).map(({ name }) => name);
        return names.length === 0 || null;
      }, { clock: CLOCK, signal, ...CONFIRM_WAIT });
      return names;
    });
    if (late.length === 0) return;
    const waitSeconds = CONFIRM_WAIT.timeoutMs / 1000;
    throw new Error(
      `The consumer of the slot ${late.join(", ")} has not confirmed the present within ${waitSeconds} s, ` +
        "and the pause can't wait for it: let it catch up, or drop the slot",
    );
  }

  #query<T>(database: string, text: string): Promise<T[]> {
    return this.connections.session({ ...QUERY, database }, (run) => run<T>(text));
  }

  async #listNames(query: string): Promise<string[]> {
    return (await this.#query<{ name: string }>("postgres", query)).map(({ name }) => name);
  }

  async #listContents(): Promise<Contents> {
    const found = { library: new Set<string>(), extension: new Set<string>(), relation: new Map<string, string>() };
    for (const database of await this.#listNames(DATABASES)) {
      const rows = await this.#query<{ kind: keyof Contents; name: string }>(database, CONTENTS).catch((cause) => {
        if (!UNREACHABLE.includes(sqlStateOf(cause) ?? "")) throw cause;
        throw new Error(
          `The database ${quoteIdentifier(database)} can't be entered with UTF-8, so it can't be checked: ` +
            "give it a name in ASCII, or dump and drop it if its encoding is MULE_INTERNAL",
          { cause },
        );
      });
      for (const { kind, name } of rows) {
        const [path = ""] = name.split(" ", 1);
        if (kind !== "relation") found[kind].add(name);
        else if (path !== "") found.relation.set(path, `${name.slice(path.length + 1)} in the database ${database}`);
      }
    }
    return found;
  }

  async #checkRoom({ major }: Binaries, { relation }: Contents): Promise<void> {
    const data = this.data;
    for (const location of await locationsOf(data.path)) {
      const taken = (await listNames(location)).find((name) => name.startsWith(`PG_${major}_`));
      if (taken) throw new Error(`The new version needs the name "${join(location, taken)}": move that directory away`);
    }
    const catalogs = (await listBackup(data.path)).files.filter(({ path }) => !relation.has(relationOf(path) ?? ""));
    const [needed, free] = [SPARE_BYTES + CATALOG_COPIES * totalBytesOf(catalogs), await data.diskFreeBytes() ?? 0];
    if (free >= needed) return;
    throw new Error(
      `The upgrade needs ${formatRoundedBytes(needed)} beside "${data.path}", ` +
        `and ${formatRoundedBytes(free)} are free: free some space`,
    );
  }

  async #makeEmptyDatabase(binaries: Binaries, request: UpgradeRequest, signal: AbortSignal): Promise<void> {
    const data = this.data;
    const { segmentBytes, hasChecksums } = present(await data.control(), "the pg_control of a running server");
    const [locale = {}] = await this.#query<Record<string, string>>("postgres", LOCALE);
    await this.#run(binaries, "initdb", signal, [
      `--pgdata=${this.#newDir}`,
      `--username=${data.options.superuser}`,
      ...Object.entries(locale).map(([name, value]) => `--${name}=${value}`),
      `--wal-segsize=${segmentBytes / MIB}`,
      ...hasChecksums ? ["--data-checksums"] : binaries.major < 18 ? [] : ["--no-data-checksums"],
      "--no-sync",
    ]);
    await data.walDisk.place(this.#newDir);
    await this.#carryOver(request);
  }

  async #carryOver({ settings = {} }: UpgradeRequest): Promise<void> {
    const { path } = this.data;
    for (const name of await listNames(path)) {
      if (CARRIED_OVER.test(name)) {
        await cp(join(path, name), join(this.#newDir, name), { recursive: true, dereference: true });
      }
    }
    const auto = join(this.#newDir, "postgresql.auto.conf");
    await Deno.writeFile(
      auto,
      Buffer.concat([Buffer.from(formatSettings(new Map(Object.entries(settings)))), await readFile(auto)]),
    );
  }

  /** Starts the new version with this member's settings, and loads each library. Returns the defaults of its settings. */
  async #tryLibraries(
    binaries: Binaries,
    { library, extension }: Contents,
    signal: AbortSignal,
  ): Promise<Map<string, string>> {
    const file = join(this.#staging, "settings");
    const statements = [
      ...[...library].map((name) => `load ${quoteLiteral(name)}`),
      ...[...extension].map(quoteLiteral).map((name) => {
        const block = `begin if not exists (select from pg_available_extensions where name = ${name}) ` +
          `then raise 'The extension % is not installed', ${name}; end if; end`;
        return `do ${quoteLiteral(block)}`;
      }),
      `copy (select name, coalesce(boot_val, '') from pg_settings) to ${quoteLiteral(file)}`,
    ];
    const flags = asFlags([
      ...AS_COPY,
      ...ownPaths(this.#newDir),
      "exit_on_error=on",
      "log_min_error_statement=panic",
      "log_line_prefix=",
      "log_min_messages=error",
    ]);
    await this.#run(
      binaries,
      "postgres",
      signal,
      ["--single", "-D", this.#newDir, ...flags, "postgres"],
      `${statements.join("\n")}\n`,
    ).catch((cause) => {
      throw new Error(
        `${messageOf(cause)}\nInstall that library or extension for PostgreSQL ${binaries.major}, ` +
          "or remove what it refuses with pgraft ctl config set --unset, ALTER ROLE or DROP EXTENSION",
        { cause },
      );
    });
    return new Map(
      (await Deno.readTextFile(file)).split("\n").map((line) => line.split("\t")).map((
        [name = "", value = ""],
      ) => [name, value]),
    );
  }

  /** Before 17, pg_upgrade keeps a subscription but not its tables. Once enabled, it confirms rows and drops them. */
  async #checkSubscriptions(): Promise<void> {
    if (this.data.options.binaries.major >= SLOT_SYNC_MAJOR) return;
    const names = await this.#listNames(SUBSCRIPTIONS);
    if (names.length === 0) return;
    throw new Error(
      "Before PostgreSQL 17, pg_upgrade loses the tables and the position of a subscription: " +
        `drop ${names.join(", ")}, and subscribe again afterwards`,
    );
  }

  /** Why this copy could not start on the old version of a database; null if it could. */
  async whyNoWayBack(systemId: string | null): Promise<string | null> {
    const data = await this.data.inspect();
    if (data.kind !== "present" || data.systemId !== systemId) return "its old data is gone or damaged";
    const { dir, major } = this.data.options.binaries;
    return await findBinaries(dir, major).then(() => null, messageOf);
  }

  async #slotNotes(): Promise<string[]> {
    const slots = await this.#query<{ name: string; active: boolean }>("postgres", LOGICAL_SLOTS);
    if (slots.length === 0) return [];
    if (this.data.options.binaries.major < SLOT_SYNC_MAJOR) {
      const names = slots.map(({ name }) => name).join(", ");
      return [`These logical slots do not come along, and their consumers must begin anew: ${names}`];
    }
    const idle = slots.find(({ active }) => !active);
    if (idle) {
      throw new Error(
        `The slot ${idle.name} has no consumer, and pg_upgrade takes it only when all is consumed: start that, or drop the slot`,
      );
    }
    return [];
  }

  async #settingNotes(defaults: ReadonlyMap<string, string>): Promise<string[]> {
    const own = await this.#query<{ name: string; value: string }>("postgres", DEFAULTS);
    const gone = own.filter(({ name }) => !defaults.has(name)).map(({ name }) => name);
    const changed = own.filter(({ name, value }) => (defaults.get(name) ?? value) !== value).map(({ name, value }) =>
      `${name} (${value || "empty"} to ${defaults.get(name) || "empty"})`
    );
    const timestamps = await this.#listNames(`${SETTINGS} where name = 'track_commit_timestamp' and setting = 'on'`);
    return [
      ...timestamps.map(() => "The times of commits before the upgrade do not come along (track_commit_timestamp)"),
      ...gone.length > 0 ? [`These settings are gone, so no client may set them: ${gone.join(", ")}`] : [],
      ...changed.length > 0 ? [`These settings get another default: ${changed.join(", ")}`] : [],
    ];
  }

  /** Upgrades a copy that has the catalogs, and holes in place of the rows. */
  async #rehearse(
    binaries: Binaries,
    { relation }: Contents,
    signal: AbortSignal,
  ): Promise<{ rehearsalMs: number; warnings: string[] }> {
    const data = this.data;
    const copyDir = this.#copyDir;
    await makePrivate(copyDir);
    const frames = backupFrames(data, this.connections, (path) => relation.has(relationOf(path) ?? ""));
    await writeBackup(data, copyDir, frames, {
      systemId: null,
      from: data.path,
      onProgress: () => signal.throwIfAborted(),
    });
    // Replays the copy and shuts it down. Single-user mode starts no worker that could reach other servers.
    const flags = asFlags([
      ...AS_COPY,
      ...ownPaths(copyDir),
      "ignore_invalid_pages=on",
      "fsync=off",
      `lock_timeout=${SLOT_WAIT_MS}`,
    ]);
    const args = ["--single", "-D", copyDir, ...flags, "postgres"];
    await this.#run(data.options.binaries, "postgres", signal, args, await this.#slotStatements());
    const startMs = CLOCK.nowMs();
    const said = await this.#runPgUpgrade(binaries, copyDir, AS_COPY, signal);
    const rehearsalMs = Math.round(CLOCK.nowMs() - startMs);
    const warnings = await Promise.all(
      [...said.matchAll(WARNING)].map(([, text = ""]) =>
        withReport(`pg_upgrade warns, so check or REINDEX these afterwards: ${text.trim()}`, binaries).then((report) =>
          report.replace(/\n[^\n]* file:\s+\S+\nThat file says:/, "").replaceAll(/\s+/g, " ")
        )
      ),
    );
    await this.#removeVersion(this.#newDir, { kind: "scratch" });
    await data.removeCopy(copyDir, { kind: "scratch" });
    return { rehearsalMs, warnings };
  }

  /** A backup has no slots, and pg_upgrade must check them in the rehearsal too. */
  async #slotStatements(): Promise<string> {
    if (this.data.options.binaries.major < SLOT_SYNC_MAJOR) return "\n";
    const slots = await this.#query<{ name: string; plugin: string }>("postgres", LOGICAL_SLOTS);
    return slots.map(({ name, plugin }) =>
      `select pg_catalog.pg_create_logical_replication_slot(${quoteLiteral(name)}, ${quoteLiteral(plugin)})\n`
    ).join("") + "\n";
  }

  /** Makes the new directory from the stopped primary's, which stays as it is but for a few more WAL records. */
  async run(request: UpgradeRequest, signal: AbortSignal): Promise<void> {
    const { path } = this.data;
    this.data.requireStopped("upgrade");
    if (!await pathExists(this.#newDir)) throw new Error("Its preparation is gone");
    const binaries = await this.#find(request.to);
    await this.#carryOver(request);
    await writeDurably(join(this.#staging, "running"), "");
    try {
      await removeIfThere(join(path, "standby.signal"));
      // Without a command, WAL stays until it is archived, and pg_upgrade waits for nobody.
      const unarchived = ["archive_command=", ...this.data.options.binaries.major < 15 ? [] : ["archive_library="]];
      await this.#runPgUpgrade(binaries, path, [...ALONE, ...unarchived], signal);
    } finally {
      await this.#endPrograms();
    }
    await this.#markLinked();
  }

  /** The new directory for a standby; null if there is none. */
  send(): ReadableStream<Uint8Array<ArrayBuffer>> | null {
    return this.#files.linked === null ? null : ReadableStream.from(upgradeFrames(this.data.path, this.#newDir));
  }

  /** Makes a standby's new directory, if it has replayed all of the primary's WAL. Nothing else proves equal rows. */
  async link(
    end: ShutdownCheckpoint,
    systemId: string,
    open: () => AsyncIterable<Uint8Array>,
    request: UpgradeRequest,
  ): Promise<void> {
    const why = await this.bootstrap.whyNotAt(end);
    if (why !== null) throw new Error(`It can't prove that it has all of the primary's data: ${why}`);
    await this.discard();
    await makePrivate(this.#newDir);
    await this.#look();
    await cp(this.data.file(CONTROL_FILE), this.#proof);
    await this.data.walDisk.place(this.#newDir);
    await receiveUpgrade(this.data.path, this.#newDir, systemId, open());
    await this.#carryOver(request);
    await this.#markLinked();
  }

  async #markLinked(): Promise<void> {
    const newDir = this.#newDir;
    await Deno.writeTextFile(join(newDir, "standby.signal"), "", { mode: 0o600 });
    await syncFileSystems(newDir);
    await writeDurably(this.#mark, present(await this.data.control(newDir), "the new pg_control").systemId);
    await this.#look();
  }

  /** Puts the new directory in place. The old one loses its pg_control first, so that nobody can start it any more. */
  async swap(): Promise<void> {
    const { path } = this.data;
    this.data.requireStopped("upgrade");
    const control = join(path, CONTROL_FILE);
    if (await pathExists(control)) {
      await this.#checkProof(control);
      await destroy(
        `Disabling the old version in "${path}"`,
        { kind: "upgraded" },
        () => renameDurably(control, `${control}.old`),
      );
    }
    if (await pathExists(path)) await renameDurably(path, this.#formerDir);
    await renameDurably(this.#newDir, path);
    this.wal.forgetSearch();
    await this.#look();
  }

  /** A kept member may wait for days. An old server that ran meanwhile may have written to the shared files. */
  async #checkProof(control: string): Promise<void> {
    if (!await pathExists(this.#proof) || (await readFile(this.#proof)).equals(await readFile(control))) return;
    await this.discard();
    throw new Error("The old version was started after its files were linked, so this member will be cloned");
  }

  async usePrograms(programs: Programs): Promise<void> {
    const { options, runDir } = this.data;
    this.data.requireStopped("change of programs");
    const binaries = await this.#find(programs);
    await rememberBinaries(runDir, binaries);
    options.binaries = binaries;
  }

  async #find({ major, binDir }: Programs): Promise<Binaries> {
    return await findRememberedBinaries(this.data.runDir, major) ??
      await findBinaries(binDir, major).catch(() => findBinaries(null, major));
  }

  /**
   * Gathers the statistics that pg_upgrade has left behind, and returns the commands that update extensions. Stages give
   * coarse statistics soon. A second try would replace good ones with those, and from 18 on would take them for done.
   */
  async analyze(isFirstTry: boolean, signal: AbortSignal): Promise<string[]> {
    const { socketDir, options: { binaries, listen, superuser } } = this.data;
    await this.#run(binaries, "vacuumdb", signal, [
      `--host=${socketDir}`,
      `--port=${listen.port}`,
      `--username=${superuser}`,
      "--all",
      isFirstTry && binaries.major < 18 ? "--analyze-in-stages" : "--analyze-only",
      ...binaries.major < 18 ? [] : ["--missing-stats-only"],
    ]);
    const unarchived = (await listNames(join(this.#formerDir, "pg_wal/archive_status"))).filter((name) =>
      name.endsWith(".ready")
    );
    const notes = unarchived.length === 0 ? [] : [
      `archive_command has not taken the last ${unarchived.length} WAL files of the old version. If you need them, copy them from "${this.#formerDir}/pg_wal" on the primary before you finish the upgrade`,
    ];
    for (const database of await this.#listNames(DATABASES)) {
      await this.#analyzePartitioned(database, signal);
      for (const { name } of await this.#query<{ name: string }>(database, OUTDATED)) {
        const update = commandWord(`alter extension ${quoteIdentifier(name)} update`);
        notes.push(`An extension has a newer version: pgraft ctl query -d ${commandWord(database)} ${update}`);
      }
    }
    return notes;
  }

  /** vacuumdb and autovacuum pass them by. Before 18, analyzing one also analyzes its partitions. */
  async #analyzePartitioned(database: string, signal: AbortSignal): Promise<void> {
    const [only, which] = this.data.options.binaries.major < 18 ? ["", "not relispartition"] : ["only", "true"];
    const block = `do $$ declare name pg_catalog.regclass; begin
      for name in select oid from pg_catalog.pg_class where relkind = 'p' and relpersistence <> 't' and ${which} loop
        execute pg_catalog.format('analyze ${only} %s', name);
        commit;
      end loop; end $$`;
    const connection = await this.connections.open({ ...QUERY, database });
    const end = (): void => void connection.end();
    signal.addEventListener("abort", end);
    try {
      await connection.run(block, [], STEP_TIMEOUT_MS);
    } finally {
      signal.removeEventListener("abort", end);
      await connection.end();
    }
  }

  /** Removes the staging directory. Its links to the tables' files go, and the files stay. */
  async discard(): Promise<void> {
    if (!await pathExists(this.#staging)) return;
    await this.#endPrograms();
    await removeIfThere(this.#mark);
    await syncPath(this.#staging);
    await this.#look();
    await this.#removeVersion(this.#newDir, { kind: "scratch" });
    await this.data.removeCopy(this.#copyDir, { kind: "scratch" });
    await destroyPath(this.#staging, { kind: "scratch" });
    await this.#look();
  }

  async dropFormer(): Promise<void> {
    await this.#removeVersion(this.#formerDir, { kind: "upgraded" });
    await this.#look();
  }

  /** Removes a directory whose tablespaces are beside those of the other version. */
  async #removeVersion(directory: string, reason: Expendable): Promise<void> {
    const data = this.data;
    const major = await dataMajor(directory);
    const used = await dataMajor(data.path) === major ? await locationsOf(data.path) : [];
    for (const location of await locationsOf(directory)) {
      for (const name of used.includes(location) ? [] : await listNames(location)) {
        if (name.startsWith(`PG_${major}_`)) await destroyPath(join(location, name), reason);
      }
    }
    await data.walDisk.remove(directory, reason);
    await destroyPath(directory, reason);
  }

  async #runPgUpgrade(
    binaries: Binaries,
    oldDir: string,
    oldSettings: readonly string[],
    signal: AbortSignal,
  ): Promise<string> {
    const { options, socketDir } = this.data;
    // Its servers have only a socket, whose name must differ from that of the node's server.
    const port = options.listen.port === 1 ? 2 : 1;
    const flagsFor = ({ major }: Binaries, settings: readonly string[]): string =>
      asFlags([...settings, ...major < LOGIN_TRIGGER_MAJOR ? [] : ["event_triggers=off"]]).map(commandWord).join(" ");
    const { checkpointLsn } = present(await this.data.control(oldDir), "the old pg_control");
    const said = await this.#run(binaries, "pg_upgrade", signal, [
      "--link",
      // The files that its warnings name.
      ...oldDir === this.#copyDir ? ["--retain"] : [],
      "--no-sync",
      `--old-bindir=${options.binaries.dir}`,
      `--new-bindir=${binaries.dir}`,
      `--old-datadir=${oldDir}`,
      `--new-datadir=${this.#newDir}`,
      `--old-port=${port}`,
      `--new-port=${port}`,
      `--old-options=${flagsFor(options.binaries, [...oldSettings, ...ownPaths(oldDir), KEEPS_WAL])}`,
      `--new-options=${flagsFor(binaries, [...AS_COPY, ...ownPaths(this.#newDir)])}`,
      `--socketdir=${socketDir}`,
      `--username=${options.superuser}`,
      `--jobs=${Math.min(navigator.hardwareConcurrency, MAX_JOBS)}`,
    ]).catch(async (cause) => {
      throw new Error(await withReport(messageOf(cause), binaries), { cause });
    });
    const path = await findChangedRelation(oldDir, this.#newDir, checkpointLsn);
    if (path === null) return said;
    const relation = this.#names.get(path) ?? `The relation in ${path}`;
    throw new Error(
      `${relation} was changed during pg_upgrade, so the standbys would differ from the primary. ` +
        "Take the library that does so out of shared_preload_libraries for the upgrade",
    );
  }

  async #run(
    { dir }: Binaries,
    name: string,
    signal: AbortSignal,
    args: readonly string[],
    stdin = "",
  ): Promise<string> {
    const directory = await pathExists(this.#staging) && name !== "vacuumdb" ? this.#staging : "/";
    const { code, stdout, stderr } = await runCommand(join(dir, name), args, {
      signal,
      stdin,
      directory,
      // Those of the running version, which pg_upgrade's old server must know.
      env: clientEnvironment(this.data.options.binaries.major, "superuser"),
      timeoutMs: STEP_TIMEOUT_MS,
    });
    if (code === 0) return stdout;
    const lines = `${stdin ? "" : stdout}\n${stderr}`.split("\n").map((line) => line.trim()).filter((line) =>
      /\w/.test(line) && !line.endsWith(" ok")
    );
    throw new InstanceError("command_failed", [`${name} failed:`, ...lines.slice(-MAX_SHOWN_LINES)].join("\n"));
  }
}

/** pg_upgrade names a file with the details, which is removed with the staging directory. */
async function withReport(said: string, { version, major }: Binaries): Promise<string> {
  const [file, kind] = /\/\S+\.(txt|log)/.exec(said) ?? [];
  const text = file ? await readTextFileIfExists(file) : null;
  if (text === null) return said;
  const lines = text.split("\n").filter((line) => kind === "txt" ? line !== "" : /ERROR|FATAL|error:/.test(line));
  const advice = kind === "log"
    ? [
      `If ${version} is not the newest release of PostgreSQL ${major}, install that: an older one may not know what a newer old version has stored`,
    ]
    : [];
  return [said, "That file says:", ...lines.slice(0, MAX_SHOWN_LINES), ...advice].join("\n");
}

async function checkPrograms(old: Binaries, { dir, version, major }: Binaries): Promise<void> {
  if (major <= old.major) {
    throw new Error(
      `"${dir}" is PostgreSQL ${version}, and the cluster runs ${old.version}: name a newer major version`,
    );
  }
  const fixed = syncRaceFixedIn(version);
  if (fixed !== null) {
    throw new Error(`PostgreSQL ${version} can lose acknowledged commits at its start: install ${fixed} or later`);
  }
  for (const path of [join(dir, "pg_upgrade"), join(dir, "vacuumdb"), join(old.dir, "pg_controldata")]) {
    if (!await pathExists(path)) {
      throw new Error(`There is no "${path}": install the full server and client packages of both versions`);
    }
  }
}

/** An adopted postgresql.conf may name the files of the server that it came from. */
function ownPaths(dir: string): string[] {
  return [`data_directory=${dir}`, `hba_file=${dir}/pg_hba.conf`, `ident_file=${dir}/pg_ident.conf`];
}

function asFlags(settings: readonly string[]): string[] {
  return settings.flatMap((setting) => ["-c", setting]);
}

/** One sync of each file system of a data directory costs far less than one of each new file. */
async function syncFileSystems(directory: string): Promise<void> {
  const places = [directory, join(directory, "pg_wal/"), ...await locationsOf(directory)];
  const result = await runCommand("sync", ["--file-system", ...places], { timeoutMs: STEP_TIMEOUT_MS });
  if (result.code !== 0) throw commandFailed(`Syncing "${directory}"`, result, "Check the disk");
}
