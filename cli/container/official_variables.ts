/**
 * Translates the variables and arguments of the official PostgreSQL image, such as `POSTGRES_USER`, into settings.
 *
 * @module
 */
import { ownedReason } from "../../pg/instance/mod.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import { usageFailure } from "../framework/failure.ts";
import { refuseContainer } from "./refuse.ts";

/** The official image's locale. Text sorts the same in both images. */
const DEFAULT_LOCALE = "en_US.utf8";
/**
 * The initdb options that are not passed on. pgraft enables checksums, defaults to UTF-8, writes pg_hba.conf, and takes
 * the locale from a separate setting.
 */
const NEEDLESS_INITDB_OPTION = /^--(?:data-checksums$|auth|encoding=utf-?8$|locale=|no-locale$)/i;

/** The address ranges of containers and pods. */
const PRIVATE_NETWORKS = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"];
const SHORT_INITDB_OPTIONS: Readonly<Record<string, string>> = {
  "-A": "--auth",
  "-E": "--encoding",
  "-k": "--data-checksums",
  "-T": "--text-search-config",
};

/** Returns the superuser's name. */
export function containerSuperuser(env: Environment): string {
  return env["POSTGRES_USER"] || "postgres";
}

/** Translates the variables with which the official image creates a database. */
export function newDatabaseSettings(env: Environment): Record<string, string> {
  if (!env["POSTGRES_PASSWORD"] && env["POSTGRES_HOST_AUTH_METHOD"] !== "trust") {
    refuseContainer(
      "A superuser password is required to initialize the database",
      "POSTGRES_PASSWORD: a-long-password",
    );
  }

  const options = splitInitdbArguments(env["POSTGRES_INITDB_ARGS"] ?? "");
  const database = env["POSTGRES_DB"] || containerSuperuser(env);
  return {
    "postgresql.initdb_locale": localeOf(options) || env["LANG"] || DEFAULT_LOCALE,
    "postgresql.initdb_options": options.filter((option) => !NEEDLESS_INITDB_OPTION.test(option)).join(" "),
    // initdb always creates the database postgres.
    "postgresql.first_database": database === "postgres" ? "" : database,
  };
}

/** Returns the locale that initdb's options select, if any. */
function localeOf(options: readonly string[]): string | undefined {
  if (options.includes("--no-locale")) return "C";
  return options.find((option) => option.startsWith("--locale="))?.split("=")[1];
}

/** Splits initdb's arguments, and normalizes each to `--name` or `--name=value`. */
function splitInitdbArguments(text: string): string[] {
  // Split only before a dash, so that `-E UTF8 -k` gives `-E UTF8` and `-k`.
  const options = text.replaceAll(/["']/g, "").trim().split(/\s+(?=-)/);
  return options.filter((option) => option !== "").map((option) => {
    const [, name = option, value = ""] = /^(--[\w-]+|-\w)[=\s]*(.*)$/.exec(option) ?? [];
    const long = SHORT_INITDB_OPTIONS[name] ?? name;
    return value === "" ? long : `${long}=${value}`;
  });
}

/** Translates the arguments of `postgres -c name=value`. */
export function serverArgumentSettings(args: readonly string[]): Record<string, string> {
  const settings: Record<string, string> = {};
  for (const word of args) {
    if (word === "-c") continue;
    // `name=value`, `-c name=value` or `--name=value`.
    const [, name, value = ""] = /^(?:-c\s*|--)?(\w[\w.-]*)=(.*)$/.exec(word) ?? [];
    if (name === undefined) {
      refuseContainer(
        `Invalid argument ${word}: the image accepts only PostgreSQL parameters`,
        "command: postgres -c max_connections=200",
      );
    }

    const parameter = name.replaceAll("-", "_");
    const reason = ownedReason(parameter);
    if (reason !== null) {
      throw usageFailure(
        `The container command sets ${parameter}, which is managed by pgraft: ${reason}. Remove the parameter`,
      );
    }
    settings[`postgresql.parameters.${parameter}`] = value;
  }
  return settings;
}

/** Returns the pg_hba rules of a new cluster: those of an adopted database, or the official image's defaults. */
export function containerHbaSettings(env: Environment, adoptedHba: string | null): Record<string, string> {
  const method = env["POSTGRES_HOST_AUTH_METHOD"] || "scram-sha-256";
  const text = adoptedHba ?? `local all all trust\nhost all all all ${method}`;
  const rules = splitHbaRules(text).flatMap((rule) => [...superuserRulesFor(rule, containerSuperuser(env)), rule]);
  return Object.fromEntries(rules.map((rule, index) => [`postgresql.hba.image_${index + 1}`, rule]));
}

/** Splits a pg_hba.conf into its rules, with continuation lines joined. */
function splitHbaRules(text: string): string[] {
  const lines = text.replaceAll("\\\n", "").split("\n").map((line) => line.trim());
  return lines.filter((line) => line !== "" && !line.startsWith("#"));
}

/**
 * Returns the rules that must precede a catch-all rule. Applications of the official image log in as the superuser,
 * whom the router admits only through a rule with an explicit name and address.
 */
function superuserRulesFor(rule: string, superuser: string): string[] {
  const [, method] = /^host\s+all\s+all\s+all\s+(.+)/.exec(rule) ?? [];
  if (method === undefined) return [];
  return PRIVATE_NETWORKS.map((network) => `host all "${superuser}" ${network} ${method}`);
}
