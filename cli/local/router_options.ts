/**
 * The options of `pgraft router`. A standalone router has no configuration file, so the settings of `[router]` are
 * turned into options and environment variables here.
 *
 * @module
 */
import { ROUTER_SETTINGS } from "../../server/platform/config/sections/router.ts";
import { HOST_ROUTER_PORTS } from "../../server/router/dsn.ts";
import type { StandaloneRouterOptions } from "../../server/router/standalone/run.ts";
import { usageFailure } from "../framework/failure.ts";
import {
  flagOption,
  longOptionName,
  optionKeyOf,
  parseValue,
  requiredOption,
  valueOption,
  type Values,
} from "../framework/options.ts";
import { textType } from "../framework/value_types.ts";

const FILE = textType("FILE");

/** The settings that a standalone router has. The omitted ones are cluster-wide, and come from the nodes. */
const {
  maxLagBytes: _maxLagBytes,
  maxLogins: _maxLogins,
  readOnlyFallback: _readOnlyFallback,
  readOnlyWithoutLeader: _readOnlyWithoutLeader,
  publicHost: _publicHost,
  ...LOCAL_SETTINGS
} = ROUTER_SETTINGS;

const DEFAULT_ADDRESSES: Readonly<Record<string, string>> = {
  read_write: `127.0.0.1:${HOST_ROUTER_PORTS.read_write}`,
  read_only: `127.0.0.1:${HOST_ROUTER_PORTS.read_only}`,
};

/** Shorter than the 10 s after which `docker stop` sends SIGKILL. */
const DRAIN_TIMEOUT = "5s";

const OPTIONS = {
  api: requiredOption(
    textType("URLS"),
    "Comma-separated API URLs of one or more nodes; the others are discovered automatically",
    {
      env: "PGRAFT_ROUTER_API",
    },
  ),
  tokenFile: requiredOption(FILE, "File containing an API token with the route permission", {
    env: "PGRAFT_ROUTER_TOKEN_FILE",
  }),
  caFile: valueOption(FILE, "Trust only the CA certificates in this file for the nodes' API", {
    env: "PGRAFT_ROUTER_CA_FILE",
  }),
  stateFile: valueOption(FILE, "File in which the router remembers the current nodes and their CA across restarts", {
    env: "PGRAFT_ROUTER_STATE_FILE",
  }),
  encryptLoopback: flagOption("Use TLS to PostgreSQL for clients on loopback, even if they do not request it"),
  tlsCert: valueOption(FILE, "TLS certificate presented to clients; generated if omitted", {
    env: "PGRAFT_ROUTER_TLS_CERT",
  }),
  tlsKey: valueOption(FILE, "Private key for --tls-cert", { env: "PGRAFT_ROUTER_TLS_KEY" }),
  health: valueOption(textType("HOST:PORT"), "Listen address for /livez, /readyz and /metrics (unauthenticated)", {
    env: "PGRAFT_ROUTER_HEALTH",
  }),
  drainTimeout: valueOption(
    textType("TIME"),
    `Time to wait for sessions to finish after SIGTERM (default: ${DRAIN_TIMEOUT})`,
    {
      env: "PGRAFT_ROUTER_DRAIN_TIMEOUT",
    },
  ),
};

/** An option for each setting. Its value stays text until {@linkcode parseSettings} has applied the default. */
const SETTING_OPTIONS = Object.fromEntries(
  Object.values(LOCAL_SETTINGS).map((setting) => {
    const help = `${setting.help} (default: ${defaultOf(setting) || "none"})`;
    const env = `PGRAFT_ROUTER_${setting.key.toUpperCase()}`;
    return [optionKeyOf(setting.key), valueOption(textType("VALUE"), help, { env })];
  }),
);

function defaultOf(setting: typeof LOCAL_SETTINGS[keyof typeof LOCAL_SETTINGS]): string {
  return DEFAULT_ADDRESSES[setting.key] ?? setting.default ?? "";
}

function parseSettings(options: Readonly<Record<string, string | null>>): StandaloneRouterOptions["settings"] {
  const entries = Object.entries(LOCAL_SETTINGS).map(([property, setting]) => {
    const name = optionKeyOf(setting.key);
    const text = options[name] ?? defaultOf(setting);
    return [property, parseValue<unknown>(setting.type, text, longOptionName(name))];
  });
  return Object.fromEntries(entries);
}

function parseApiUrl(api: string): string {
  const url = URL.parse(api.trim());
  if (url?.protocol === "http:" || url?.protocol === "https:") return url.origin;
  throw usageFailure(`Invalid value "${api}" for --api: expected a URL such as https://10.0.0.1:8008`);
}

export const ROUTER_OPTIONS = { ...OPTIONS, ...SETTING_OPTIONS };

/**
 * Turns the options into the router's configuration, or throws a usage failure. `options` must hold the values of all
 * {@linkcode ROUTER_OPTIONS}; its type omits the generated ones, whose keys are known only at run time.
 */
export function parseRouterOptions(
  options: Values<typeof OPTIONS>,
): Omit<StandaloneRouterOptions, "version" | "signal" | "force" | "isRestarting"> {
  const { encryptLoopback, ...texts } = options;
  const { api, tokenFile, caFile, stateFile, tlsCert, tlsKey, health } = texts;
  const hasOnlyOneTlsFile = (tlsCert === null) !== (tlsKey === null);
  if (hasOnlyOneTlsFile) throw usageFailure("--tls-cert and --tls-key must be used together");

  // --health and --drain-timeout have no setting, and borrow the syntax of an address and a duration.
  return {
    settings: { ...parseSettings(texts), encryptsLoopback: encryptLoopback },
    apis: api.split(",").map(parseApiUrl),
    tokenFile,
    caFile,
    stateFile,
    tls: tlsCert === null || tlsKey === null ? null : { cert: tlsCert, key: tlsKey },
    health: parseValue(ROUTER_SETTINGS.readWrite.type, health ?? "", "--health"),
    drainTimeoutMs: parseValue(
      ROUTER_SETTINGS.stallTimeoutMs.type,
      options.drainTimeout ?? DRAIN_TIMEOUT,
      "--drain-timeout",
    ),
  };
}
