import { messageOf } from "../base/mod.ts";
import { ROUTER_SETTINGS, type SettingType } from "../server/config/mod.ts";
import type { StandaloneRouterOptions } from "../server/router/mod.ts";
import { type CliCommand, defineCommand } from "./command.ts";
import { CommandFailure, EXIT } from "./exit_codes.ts";
import { requiredOption, valueOption } from "./options.ts";
import { textType } from "./text_types.ts";

/** These are about the cluster, so the router follows the nodes' values. */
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

const FILE = textType("FILE");
const OPTIONS = {
  api: requiredOption(textType("URLS"), {
    help: "The APIs of some nodes, with commas; the router learns the others",
    env: "PGRAFT_ROUTER_API",
  }),
  tokenFile: requiredOption(FILE, {
    help: "A token with the right to route",
    env: "PGRAFT_ROUTER_TOKEN_FILE",
  }),
  caFile: valueOption(FILE, {
    help: "The authority of the APIs' certificates",
    env: "PGRAFT_ROUTER_CA_FILE",
  }),
  tlsCert: valueOption(FILE, {
    help: "The certificate for clients; without one the router makes its own",
    env: "PGRAFT_ROUTER_TLS_CERT",
  }),
  tlsKey: valueOption(FILE, { help: "Its key", env: "PGRAFT_ROUTER_TLS_KEY" }),
  health: valueOption(textType("HOST:PORT"), {
    help: "Where /livez, /readyz and /metrics are served, without a token",
    env: "PGRAFT_ROUTER_HEALTH",
  }),
};

function optionNameOf(key: string): string {
  return key.replaceAll(/_(.)/g, (_all, letter) => letter.toUpperCase());
}

const SETTING_OPTIONS = Object.fromEntries(
  Object.values(OWN_SETTINGS).map(({ key, help, default: given }) => [
    optionNameOf(key),
    valueOption(textType("VALUE"), {
      help: `${help} (default: ${DEFAULT_ADDRESSES[key] ?? (given || "none")})`,
      env: `PGRAFT_ROUTER_${key.toUpperCase()}`,
    }),
  ]),
);

function parseSetting<T>(key: string, type: SettingType<T>, text: string): T {
  const parsed = type.parse(text);
  if (parsed.ok) return parsed.value;
  throw new CommandFailure(
    `--${key.replaceAll("_", "-")} is "${text}"; allowed: ${type.allowed}`,
    EXIT.usage,
  );
}

function settingsOf(
  given: Readonly<Record<string, string | null>>,
): StandaloneRouterOptions["settings"] {
  const entries = Object.entries(OWN_SETTINGS).map((
    [property, { key, type, default: preset }],
  ) => [
    property,
    parseSetting<unknown>(
      key,
      type,
      given[optionNameOf(key)] ?? DEFAULT_ADDRESSES[key] ?? preset ?? "",
    ),
  ]);
  return Object.fromEntries(entries);
}

function urlOf(api: string): string {
  const url = URL.parse(api.trim());
  if (url?.protocol === "http:" || url?.protocol === "https:") {
    return url.origin;
  }
  throw new CommandFailure(
    `--api has "${api}"; give URLs such as https://10.0.0.1:8008`,
    EXIT.usage,
  );
}

/** `pgraft router`. */
export const ROUTER_COMMAND: CliCommand = defineCommand({
  path: "router",
  summary: "Run a router without a database",
  about: [
    "It is no member of the cluster and keeps no state, so its sessions outlive the restart or replacement of any node. " +
    "Make its token with pgraft ctl token create NAME --right route. The pg_hba rules must admit this machine.",
  ],
  examples: [{
    line:
      "pgraft router --api https://10.0.0.1:8008 --token-file router.token --ca-file ca.crt",
    does: "Serve the applications of this machine",
  }],
  options: { ...OPTIONS, ...SETTING_OPTIONS },
  args: {},
  run: async ({ options }) => {
    const { api, tokenFile, caFile, tlsCert: cert, tlsKey: key, health } =
      options;
    if ((cert === null) !== (key === null)) {
      throw new CommandFailure(
        "Give both --tls-cert and --tls-key, or neither",
        EXIT.usage,
      );
    }
    const given = {
      settings: settingsOf(options),
      apis: api.split(",").map(urlOf),
      tokenFile,
      caFile,
      tls: cert === null || key === null ? null : { cert, key },
      health: parseSetting(
        "health",
        ROUTER_SETTINGS.readWrite.type,
        health ?? "",
      ),
    };
    const { runStandaloneRouter } = await import("../server/router/mod.ts");
    const { configureLogging } = await import("../server/observe/mod.ts");
    const logging = configureLogging({
      level: "info",
      format: "text",
      node: { id: 0, name: "router" },
    });
    const stopping = new AbortController();
    const stop = (): void => stopping.abort();
    for (const signal of ["SIGINT", "SIGTERM"] as const) {
      Deno.addSignalListener(signal, stop);
    }
    try {
      await runStandaloneRouter({ ...given, signal: stopping.signal });
      return EXIT.ok;
    } catch (error) {
      throw new CommandFailure(messageOf(error), EXIT.failure);
    } finally {
      for (const signal of ["SIGINT", "SIGTERM"] as const) {
        Deno.removeSignalListener(signal, stop);
      }
      await logging.dispose();
    }
  },
});
