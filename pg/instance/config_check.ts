import { join } from "node:path";
import { messageOf, removeIfThere, systemClock } from "../../base/mod.ts";
import type { Binaries } from "./binaries.ts";
import { LEAST_SETTING_NAMES, readControl } from "./control_file.ts";
import { makePrivate, writeDurably } from "./errors.ts";
import { checkHbaRules } from "./hba_rules.ts";
import type { InstanceContext } from "./instance_context.ts";
import { lastLines, runCommand } from "./processes.ts";
import { writeParameters } from "./render.ts";
import { configuredLimits, formatSettings, ownedReason } from "./settings.ts";
import { readTls } from "./tls.ts";
import {
  runTrialStart,
  templateDataDir,
  type TrialStartContext,
} from "./trial_start.ts";
import type { ConfigurationView, InstanceOptions } from "./types.ts";

/** The timeout of an offline parameter check. */
const CHECK_TIMEOUT_MS = 10_000;
/** The include directives of postgresql.conf. */
const INCLUDE = /^include(?:_dir|_if_exists)?$/i;

/** A PostgreSQL setting in the node's file that PostgreSQL or pgraft rejects. */
interface PostgresConfigProblem {
  /** The setting in `[postgresql]`, or the section below it. */
  readonly of: "parameters" | "hba" | "tls_cert";
  /** The parameter or rule; null where none is named. */
  readonly name: string | null;
  readonly why: string;
}

/** The PostgreSQL settings in the node's file. */
type PostgresConfigInput = Pick<
  InstanceOptions,
  "parameters" | "hbaRules" | "dataDir" | "tls"
>;

/**
 * Validates parameters, pg_hba rules and certificates with PostgreSQL. Needs no running server and leaves no files.
 *
 * @param binaries Its programs.
 * @param given The settings to check.
 * @returns Everything that is wrong.
 */
export async function checkPostgresConfig(
  binaries: Binaries,
  { parameters, hbaRules, dataDir, tls }: PostgresConfigInput,
): Promise<PostgresConfigProblem[]> {
  const runDir = await Deno.makeTempDir({ prefix: "pgraft-check-" });
  // If the data directory is unreadable, initdb creates a template.
  const model = await templateDataDir(dataDir, binaries).catch(() => null);
  const site = { binaries, clock: systemClock(), runDir, model };
  try {
    const rules = await checkHbaRules(site, hbaRules, dataDir);
    return [
      ...await parameterFaults(site, parameters),
      ...rules.map(({ name, why }) => ({ of: "hba" as const, name, why })),
      ...tls ? await tlsFaults(site, tls) : [],
    ];
  } finally {
    await removeIfThere(runDir);
  }
}

async function parameterFaults(
  { binaries, ...site }: TrialStartContext,
  parameters: PostgresConfigInput["parameters"],
): Promise<PostgresConfigProblem[]> {
  const of = "parameters";
  const names = [...parameters.keys()];
  const faults = names.flatMap((name): PostgresConfigProblem[] => {
    const reason = ownedReason(name);
    if (reason === null) return [];
    return [{ of, name, why: `pgraft owns it: ${reason}; remove it` }];
  });
  if (names.length === 0) return faults;
  const why = await checkParameters(
    { ...site, options: { binaries } },
    parameters,
  );
  if (why === null) return faults;
  const name = names.find((one) => why.includes(`"${one}"`)) ?? null;
  return [...faults, { of, name, why }];
}

async function tlsFaults(
  site: TrialStartContext,
  tls: NonNullable<PostgresConfigInput["tls"]>,
): Promise<PostgresConfigProblem[]> {
  const fault = (why: string): PostgresConfigProblem[] => [
    { of: "tls_cert", name: null, why },
  ];
  try {
    const said = await runTrialStart(site, {
      hba: "local all all reject\n",
      more: await readTls(tls),
      settings: {
        ssl: "on",
        ssl_cert_file: "cert",
        ssl_key_file: "key",
        ssl_ca_file: "ca",
      },
    });
    if (said === null) return [];
    const why = / FATAL: +(.*)/.exec(said)?.[1] ?? said;
    return fault(
      why.replace(/"(cert|key|ca)"/, (_, kind: keyof typeof tls) => tls[kind]),
    );
  } catch (error) {
    return fault(messageOf(error));
  }
}

/** Writes new parameters. They take effect after a reload or restart. */
export async function setUserParameters(
  context: InstanceContext,
  parameters: ReadonlyMap<string, string>,
): Promise<boolean> {
  context.parameters.current = parameters;
  return await writeParameters(context, context.dataDir);
}

/**
 * Validates parameters with PostgreSQL, without a server; null if they are valid. They are passed in a file, because
 * values may be secret and process arguments are public.
 */
export async function checkParameters(
  { options: { binaries }, runDir, clock }:
    & Pick<InstanceContext, "runDir" | "clock">
    & { readonly options: Pick<InstanceContext["options"], "binaries"> },
  parameters: ReadonlyMap<string, string>,
): Promise<string | null> {
  const order = [...parameters.keys()].find((name) => INCLUDE.test(name));
  if (order) return `unrecognized configuration parameter "${order}"`;
  const directory = join(runDir, `check-${crypto.randomUUID()}`);
  try {
    await makePrivate(directory);
    await writeDurably(
      join(directory, "postgresql.conf"),
      formatSettings(parameters),
    );
    const result = await runCommand(
      join(binaries.dir, "postgres"),
      ["-D", directory, "-C", "server_version"],
      { clock, timeoutMs: CHECK_TIMEOUT_MS },
    );
    return result.code === 0 ? null : refusalIn(result.stderr);
  } finally {
    await removeIfThere(directory);
  }
}

/** Extracts PostgreSQL's error messages, without locations and follow-up errors. */
function refusalIn(said: string): string {
  const words = [...said.matchAll(/ (?:LOG|DETAIL|HINT): +(.*)/g)].map((
    [, text = ""],
  ) => text.replace(/ in file ".*" line \d+$/, ""));
  const faults = words.filter((text) => !text.startsWith("skipping missing"));
  return faults.length > 0 ? faults.join(" | ") : lastLines(said);
}

/**
 * A primary promoted with lower limits runs with `hot_standby` off (T30). That needs no restart: a primary ignores
 * it, and every standby starts with it on. An adopted postgresql.conf may set what pgraft's command line overrides
 * at every start.
 */
const PENDING = `
select name from pg_catalog.pg_settings
where pending_restart and name <> 'hot_standby'
  and name not in ('hba_file', 'ident_file', 'listen_addresses', 'port', 'unix_socket_directories', 'cluster_name')
order by name`;

const FAULTS = `
select pg_catalog.format('%s: %s', name, error) as fault from pg_catalog.pg_file_settings
where error is not null and sourcefile like '%pgraft\_parameters.conf'
  and name not in (select name from pg_catalog.pg_settings where pending_restart)`;

const LEAST = `
select name, setting::pg_catalog.float8 as has, pg_catalog.pg_is_in_recovery() as standby from pg_catalog.pg_settings
where name = any(pg_catalog.string_to_array($1, ','))`;

/** Asks a running server which of its parameters wait for a restart, and which it did not take. */
export async function viewConfiguration(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<ConfigurationView> {
  const ask = <T>(text: string): Promise<T[]> =>
    context.connections.run<T>("control", text, [], timeoutMs);
  const pending = await ask<{ name: string }>(PENDING);
  const faults = await ask<{ fault: string }>(FAULTS);
  const toLower = await viewLower(context, timeoutMs);
  const names = [...pending.map(({ name }) => name), ...toLower.byRestart];
  return {
    pendingRestart: [...new Set(names)].toSorted(),
    pendingPrimary: toLower.byPrimary,
    fault: [...faults.map(({ fault }) => fault), context.tls.fault ?? []].flat()
      .join("; ") || null,
  };
}

/**
 * Finds limits that are higher than configured. A primary lowers them at a restart, a standby only once its WAL
 * allows it (T30).
 */
async function viewLower(
  context: InstanceContext,
  timeoutMs: number,
): Promise<{ readonly byRestart: string[]; readonly byPrimary: string[] }> {
  const wanted = configuredLimits(
    context.parameters.current,
    context.options.binaries.major,
  );
  const rows = await context.connections.run<
    { name: string; has: number; standby: boolean }
  >("control", LEAST, [LEAST_SETTING_NAMES.join(",")], timeoutMs);
  const control = await readControl(context.dataDir);
  const asked = typeof control === "string" ? null : control.leastSettings;
  const above = rows.filter(({ name, has }) => has > (wanted.get(name) ?? has));
  const isByRestart = ({ name, has, standby }: typeof rows[number]): boolean =>
    !standby || has > (asked?.get(name) ?? has);
  return {
    byRestart: above.filter(isByRestart).map(({ name }) => name),
    byPrimary: above.filter((row) => !isByRestart(row)).map(({ name }) => name)
      .toSorted(),
  };
}

/** The limits that are higher in pg_control than in the parameters (T30). */
export async function settingsToLower(
  context: InstanceContext,
): Promise<string[]> {
  const control = await readControl(context.dataDir);
  if (typeof control === "string") return [];
  const wanted = configuredLimits(
    context.parameters.current,
    context.options.binaries.major,
  );
  return [...control.leastSettings].filter(([name, least]) =>
    (wanted.get(name) ?? least) < least
  ).map(([name]) => name);
}

/** The limits that are lower on this standby than on its primary, which pauses replay (T30). */
export async function settingsBelowPrimary(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<string[]> {
  const control = await readControl(context.dataDir);
  if (typeof control === "string") return [];
  const rows = await context.connections.run<{ name: string; value: string }>(
    "control",
    `select name, pg_catalog.current_setting(name) as value from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as name`,
    [LEAST_SETTING_NAMES.join(",")],
    timeoutMs,
  );
  return rows.flatMap(({ name, value }) =>
    (control.leastSettings.get(name) ?? 0) > Number(value) ? [name] : []
  );
}
