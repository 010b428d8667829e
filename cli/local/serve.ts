import { formatCheckReport } from "../../server/platform/config/report.ts";
import { ROUTER_SETTINGS } from "../../server/platform/config/sections/router.ts";
import type { StandaloneRouterOptions } from "../../server/router/standalone.ts";
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { EXIT, usageFailure } from "../framework/failure.ts";
import {
  flagOption,
  longOptionName,
  optionKeyOf,
  parseValue,
  requiredOption,
  restArguments,
  valueOption,
} from "../framework/options.ts";
import { textType } from "../framework/value_types.ts";
import { VERSION } from "../framework/version.ts";
import { createConfigLoader, loadConfigAsNodeUser, NODE_FLAGS } from "./node_flags.ts";

const FILE = textType("FILE");

export const SERVE_COMMAND: CliCommand = defineCommand({
  path: "serve",
  summary: "Run a node",
  about: [
    "Settings are read from flags, then environment variables, then the file of --config " +
    "(/etc/pgraft/pgraft.conf when it is there), then defaults.",
  ],
  examples: {
    "pgraft serve --config /etc/pgraft/pgraft.conf": "Run the node that a file describes",
    "pgraft serve --config node1.conf --check":
      "Print every setting with its source, and what is wrong, and run nothing",
    "pgraft serve --node-id 1 --cluster-members 1@127.0.0.1:7400 --raft-listen 127.0.0.1:7400": "Run a node alone",
  },
  options: {
    check: flagOption("Print the settings with their sources and exit, 2 if they are wrong"),
    adopt: flagOption("The same as --cluster-adopt=true. It carries no settings over: use pgraft adopt"),
  },
  args: { settings: restArguments("SETTING", "The settings below, as flags") },
  settingFlags: NODE_FLAGS,
  run: async ({ options: { check, adopt }, args: { settings } }, context) => {
    const { io } = context;
    const load = createConfigLoader(context, adopt ? [...settings, "--cluster-adopt=true"] : settings);
    // Before root is dropped, for the packages in its cache.
    const { runNode } = await import("../../server/run.ts");
    const loaded = await loadConfigAsNodeUser(load, { isRoot: io.isRoot, runs: !check, withSecrets: check });
    if (check || !loaded.ok) {
      await (check ? io.out : io.err)(formatCheckReport(loaded));
      return loaded.ok ? EXIT.ok : EXIT.usage;
    }
    return await runNode(loaded, { version: VERSION, load });
  },
});

/** These settings are cluster-wide, so the router takes them from the nodes. */
const {
  maxLagBytes: _maxLagBytes,
  maxLogins: _maxLogins,
  readOnlyFallback: _readOnlyFallback,
  readOnlyWithoutLeader: _readOnlyWithoutLeader,
  ...OWN_SETTINGS
} = ROUTER_SETTINGS;
const DEFAULT_ADDRESSES: Readonly<Record<string, string>> = {
  read_write: "127.0.0.1:7432",
  read_only: "127.0.0.1:7433",
};

/** Less than the 10 s after which Docker kills. */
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
  Object.values(OWN_SETTINGS).map(({ key, help, default: given }) => [
    optionKeyOf(key),
    valueOption(textType("VALUE"), `${help} (default: ${DEFAULT_ADDRESSES[key] ?? (given || "none")})`, {
      env: `PGRAFT_ROUTER_${key.toUpperCase()}`,
    }),
  ]),
);

function settingsOf(given: Readonly<Record<string, string | null>>): StandaloneRouterOptions["settings"] {
  const entries = Object.entries(OWN_SETTINGS).map(([property, { key, type, default: preset }]) => {
    const name = optionKeyOf(key);
    return [
      property,
      parseValue<unknown>(type, given[name] ?? DEFAULT_ADDRESSES[key] ?? preset ?? "", longOptionName(name)),
    ];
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
    const given = {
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
    const [first, second] = [new AbortController(), new AbortController()];
    const release = io.onInterrupt(() => (first.signal.aborted ? second : first).abort(), ["SIGTERM"]);
    try {
      await runStandaloneRouter({ ...given, signal: first.signal, force: second.signal });
    } finally {
      release();
      await logging.dispose();
    }
  },
});
