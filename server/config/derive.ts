import {
  formatHostPort,
  type HostPort,
  isLoopback,
  isUnspecified,
} from "../../base/mod.ts";
import {
  type ResolveContext,
  resolvedValueOf,
  resolveValue,
  type SettingFallback,
} from "./resolve_values.ts";
import type { SettingDefinition } from "./setting_definition.ts";
import { settingOf } from "./setting_names.ts";
import {
  API_SETTINGS,
  CLUSTER_SETTINGS,
  NODE_SETTINGS,
  POSTGRESQL_SETTINGS,
  RAFT_SETTINGS,
} from "./settings.ts";
import { ROUTER_SETTINGS } from "./router_settings.ts";

const READ_WRITE_PORT = 7432;
const READ_ONLY_PORT = 7433;

/** The directory in `data_dir` that holds the files of `auto_tls`. */
export const AUTO_TLS_DIRECTORY = "tls";
/** The files in it, by their settings. */
export const AUTO_TLS_FILES = {
  tlsCert: "node.crt",
  tlsKey: "node.key",
  tlsCa: "ca.crt",
  tlsCaKey: "ca.key",
} as const;
const SHARED_TLS = ["tlsCert", "tlsKey", "tlsCa"] as const;

function derive(
  context: ResolveContext,
  row: SettingDefinition<unknown>,
  fallback: SettingFallback | null,
): void {
  resolveValue(context, settingOf(row), fallback);
}

function nameOfNode(context: ResolveContext): SettingFallback | null {
  const id = resolvedValueOf(context.values, NODE_SETTINGS.id);
  return id === undefined ? null : { text: `node${id}`, from: "node.id" };
}

function inDataDir(
  context: ResolveContext,
  name: string,
): SettingFallback | null {
  const directory = resolvedValueOf(context.values, NODE_SETTINGS.dataDir);
  if (directory === undefined) return null;
  const parent = directory === "/" ? "" : directory;
  return { text: `${parent}/${name}`, from: "node.data_dir" };
}

function raftAddress(context: ResolveContext): SettingFallback | null {
  const id = resolvedValueOf(context.values, NODE_SETTINGS.id);
  const members = resolvedValueOf(context.values, CLUSTER_SETTINGS.members) ??
    [];
  const own = members.find((member) => member.id === id);
  if (own !== undefined) {
    return { text: formatHostPort(own.address), from: "cluster.members" };
  }
  const listen = resolvedValueOf(context.values, RAFT_SETTINGS.listen);
  return listen === undefined
    ? null
    : { text: formatHostPort(listen), from: "raft.listen" };
}

/** Peers cannot connect to a wildcard address, so the node's Raft host replaces it. */
function advertisedAddress(
  context: ResolveContext,
  listenRow: SettingDefinition<HostPort>,
): SettingFallback | null {
  const listen = resolvedValueOf(context.values, listenRow);
  if (listen === undefined) return null;
  const { name } = settingOf(listenRow);
  const raft = resolvedValueOf(context.values, RAFT_SETTINGS.advertise);
  if (!isUnspecified(listen.host) || raft === undefined) {
    return { text: formatHostPort(listen), from: name };
  }
  const address = { host: raft.host, port: listen.port };
  return { text: formatHostPort(address), from: `raft.advertise and ${name}` };
}

/** The router uses PostgreSQL's listen host, so restricting PostgreSQL restricts the router too. */
function routerAddress(
  context: ResolveContext,
  port: number,
): SettingFallback | null {
  const listen = resolvedValueOf(context.values, POSTGRESQL_SETTINGS.listen);
  if (listen === undefined) return null;
  const text = formatHostPort({ host: listen.host, port });
  return { text, from: "postgresql.listen" };
}

function isUnset(
  { values }: ResolveContext,
  row: SettingDefinition<unknown>,
): boolean {
  return values.get(row)?.origin.kind === "default";
}

function wantsAutoTls(
  context: ResolveContext,
  { autoTls, tlsCert }: Pick<typeof RAFT_SETTINGS, "autoTls" | "tlsCert">,
): boolean {
  return resolvedValueOf(context.values, autoTls) === true &&
    isUnset(context, tlsCert);
}

function resolveTls(context: ResolveContext, hasOwnSsl: boolean): void {
  const { values } = context;
  const host = resolvedValueOf(values, RAFT_SETTINGS.advertise)?.host;
  const isReached = host !== undefined && !isLoopback(host);
  derive(context, RAFT_SETTINGS.autoTls, {
    text: String(isReached),
    from: "raft.advertise",
  });
  if (wantsAutoTls(context, RAFT_SETTINGS)) {
    for (const name of [...SHARED_TLS, "tlsCaKey"] as const) {
      if (!isUnset(context, RAFT_SETTINGS[name])) continue;
      const file = `${AUTO_TLS_DIRECTORY}/${AUTO_TLS_FILES[name]}`;
      derive(context, RAFT_SETTINGS[name], inDataDir(context, file));
    }
  }
  const isOn = !hasOwnSsl &&
    resolvedValueOf(values, RAFT_SETTINGS.autoTls) === true &&
    resolvedValueOf(values, RAFT_SETTINGS.tlsCert) !== null;
  derive(context, POSTGRESQL_SETTINGS.autoTls, {
    text: String(isOn),
    from: "raft.auto_tls",
  });
  for (const section of [API_SETTINGS, POSTGRESQL_SETTINGS]) {
    if (!wantsAutoTls(context, section)) continue;
    for (const name of SHARED_TLS) {
      if (!isUnset(context, section[name])) continue;
      const text = resolvedValueOf(values, RAFT_SETTINGS[name]) ?? "";
      derive(context, section[name], {
        text,
        from: settingOf(RAFT_SETTINGS[name]).name,
      });
    }
  }
}

/**
 * Resolves the path of the API socket, which defaults to the data directory.
 *
 * @param context The context; the value is added to it.
 */
export function resolveApiSocket(context: ResolveContext): void {
  derive(context, API_SETTINGS.socket, inDataDir(context, "api.sock"));
}

/**
 * Resolves the settings whose defaults depend on other settings.
 *
 * @param context The context; values and errors are added to it.
 * @param hasOwnSsl Whether the operator sets PostgreSQL's parameter `ssl`.
 */
export function resolveDerivedValues(
  context: ResolveContext,
  hasOwnSsl: boolean,
): void {
  derive(context, NODE_SETTINGS.name, nameOfNode(context));
  derive(
    context,
    POSTGRESQL_SETTINGS.dataDir,
    inDataDir(context, "pg"),
  );
  resolveApiSocket(context);
  derive(context, RAFT_SETTINGS.advertise, raftAddress(context));
  derive(
    context,
    API_SETTINGS.advertise,
    advertisedAddress(context, API_SETTINGS.listen),
  );
  derive(
    context,
    POSTGRESQL_SETTINGS.advertise,
    advertisedAddress(context, POSTGRESQL_SETTINGS.listen),
  );
  derive(
    context,
    ROUTER_SETTINGS.readWrite,
    routerAddress(context, READ_WRITE_PORT),
  );
  derive(
    context,
    ROUTER_SETTINGS.readOnly,
    routerAddress(context, READ_ONLY_PORT),
  );
  resolveTls(context, hasOwnSsl);
}
