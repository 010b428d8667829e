/**
 * `pgraft router`: runs a standalone router. It has no configuration file, so the settings of `[router]` are turned
 * into options and environment variables here.
 *
 * @module
 */
import { ROUTER_SETTINGS } from "../../server/platform/config/sections/router.ts";
import type { StandaloneRouterOptions } from "../../server/router/standalone.ts";
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { usageFailure } from "../framework/failure.ts";
import { longOptionName, optionKeyOf, parseValue, requiredOption, valueOption } from "../framework/options.ts";
import { textType } from "../framework/value_types.ts";

const FILE = textType("FILE");

/** The settings that a standalone router has. The omitted ones are cluster-wide, and come from the nodes. */
const {
  maxLagBytes: _maxLagBytes,
  maxLogins: _maxLogins,
  readOnlyFallback: _readOnlyFallback,
  readOnlyWithoutLeader: _readOnlyWithoutLeader,
  ...LOCAL_SETTINGS
} = ROUTER_SETTINGS;

const DEFAULT_ADDRESSES: Readonly<Record<string, string>> = {
  read_write: "127.0.0.1:7432",
  read_only: "127.0.0.1:7433",
};

/** Shorter than the 10 s after which `docker stop` sends SIGKILL. */
const DRAIN_TIMEOUT = "5s";

const OPTIONS = {
  api: requiredOption(textType("URLS"), "The APIs of some nodes, with commas; the router learns the others", {
    env: "PGRAFT_ROUTER_API",
  }),
  tokenFile: requiredOption(FILE, "A token with the right to route", { env: "PGRAFT_ROUTER_TOKEN_FILE" }),
  caFile: valueOption(FILE, "The authority of the APIs' certificates", { env: "PGRAFT_ROUTER_CA_FILE" }),
  tlsCert: valueOption(FILE, "The certificate for clients; without one the router makes its own", {
    env: "PGRAFT_ROUTER_TLS_CERT",
  }),
  tlsKey: valueOption(FILE, "Its key", { env: "PGRAFT_ROUTER_TLS_KEY" }),
  health: valueOption(textType("HOST:PORT"), "Where /livez, /readyz and /metrics are served, without a token", {
    env: "PGRAFT_ROUTER_HEALTH",
  }),
  drainTimeout: valueOption(textType("TIME"), `How long sessions may go on after SIGTERM (default: ${DRAIN_TIMEOUT})`, {
    env: "PGRAFT_ROUTER_DRAIN_TIMEOUT",
  }),
};

const SETTING_OPTIONS = Object.fromEntries(
  Object.values(LOCAL_SETTINGS).map(({ key, help, default: preset }) => [
    optionKeyOf(key),
    valueOption(textType("VALUE"), `${help} (default: ${DEFAULT_ADDRESSES[key] ?? (preset || "none")})`, {
      env: `PGRAFT_ROUTER_${key.toUpperCase()}`,
    }),
  ]),
);

function settingsOf(options: Readonly<Record<string, string | null>>): StandaloneRouterOptions["settings"] {
  const entries = Object.entries(LOCAL_SETTINGS).map(([property, { key, type, default: preset }]) => {
    const name = optionKeyOf(key);
    const text = options[name] ?? DEFAULT_ADDRESSES[key] ?? preset ?? "";
    return [property, parseValue<unknown>(type, text, longOptionName(name))];
  });
  return Object.fromEntries(entries);
}

function urlOf(api: string): string {
  const url = URL.parse(api.trim());
  if (url?.protocol === "http:" || url?.protocol === "https:") return url.origin;
  throw usageFailure(`--api has "${api}"; give URLs such as https://10.0.0.1:8008`);
}

export const ROUTER_COMMAND: CliCommand = defineCommand({
  path: "router",
  summary: "Run a router without a database",
  about: [
    "It is no member of the cluster and keeps no state, so its sessions outlive the restart or replacement of any node. " +
    "Make its token with pgraft ctl token create NAME --right route. The pg_hba rules must admit this machine.",
  ],
  examples: {
    "pgraft router --api https://10.0.0.1:8008 --token-file router.token --ca-file ca.crt":
      "Serve the applications of this machine",
  },
  options: { ...OPTIONS, ...SETTING_OPTIONS },
  run: async ({ options }, { io }) => {
    const { api, tokenFile, caFile, tlsCert: cert, tlsKey: key, health } = options;
    if ((cert === null) !== (key === null)) throw usageFailure("Give both --tls-cert and --tls-key, or neither");
    const config = {
      settings: settingsOf(options),
      apis: api.split(",").map(urlOf),
      tokenFile,
      caFile,
      tls: cert === null || key === null ? null : { cert, key },
      health: parseValue(ROUTER_SETTINGS.readWrite.type, health ?? "", "--health"),
      drainTimeoutMs: parseValue(
        ROUTER_SETTINGS.stallTimeoutMs.type,
        options.drainTimeout ?? DRAIN_TIMEOUT,
        "--drain-timeout",
      ),
    };

    const { runStandaloneRouter } = await import("../../server/router/standalone.ts");
    const { configureLogging } = await import("../../server/platform/observe/logging.ts");
    const logging = configureLogging({ level: "info", format: "text", node: { id: 0, name: "router" } });

    // The first signal drains the sessions, and the second closes them at once.
    const drain = new AbortController();
    const force = new AbortController();
    const release = io.onInterrupt(() => {
      if (drain.signal.aborted) force.abort();
      else drain.abort();
    }, ["SIGTERM"]);
    try {
      await runStandaloneRouter({ ...config, signal: drain.signal, force: force.signal });
    } finally {
      release();
      await logging.dispose();
    }
  },
});
