/**
 * Predicts PostgreSQL's parameters after an adoption, compares them with the source's, and judges which changes are
 * risks. See `differences.ts`.
 *
 * @module
 */
import { ipBytes, isLoopback } from "../../base/mod.ts";
import {
  DEFAULT_SETTINGS,
  fixedSettings,
  logDestination,
  ownedReason,
  PUBLIC_SOCKET_DIR,
  STEADY_SETTINGS,
  tlsSettings,
  userSettings,
} from "../../pg/instance/mod.ts";
import { type HbaAddress, parseHba } from "../../pg/protocol/mod.ts";
import type { Comparison, Difference } from "./comparison.ts";

const ENGLISH_LOCALE = /^(?:|C|POSIX|C\..*|en_.*)$/;

const IPV4_BYTES = 4;

/** Lists the parameters whose values change, sorted by name. */
export function listParameterDifferences(comparison: Comparison): Difference[] {
  const { running, parameters } = comparison.server;
  const future = futureValues(comparison);
  // A parameter that was removed from the files keeps its value until a restart.
  const pending = Object.keys(running).filter((name) => running[name]?.isPending);
  const names = new Set([...Object.keys(parameters), ...pending, ...future.keys()]);

  const differences: Difference[] = [];
  for (const name of [...names].toSorted()) {
    const current = running[name];
    const before = current?.value ?? parameters[name] ?? "";
    const after = future.get(name) ?? current?.byDefault ?? "";
    // The server may display a value differently from how its file spells it.
    const matchesFile = after === parameters[name] && !current?.isPending;
    if (matchesFile || before === after) continue;
    const risk = riskOf(comparison, name, before, after);
    differences.push({ name, before: redactValue(before), after: redactValue(after), risk });
  }
  return differences;
}

/** Returns the parameter values after the adoption. A parameter that is absent has PostgreSQL's default. */
function futureValues({ server, config, machine }: Comparison): Map<string, string> {
  const { node, cluster, postgresql } = config;
  const { parameters, dataDir, listen } = postgresql;
  // `least` holds the minimum limits that a standby must match. A primary has none.
  const inputs = { parameters, least: new Map(), major: server.requirements.major };
  const runDir = `${node.dataDir}/run`;
  const tls = postgresql.tlsCert === null ? {} : tlsSettings({ runDir });
  // Later entries take precedence. Values that the node chooses at run time are described in words.
  return new Map([
    ...DEFAULT_SETTINGS,
    ["max_slot_wal_keep_size", "half of the free disk space"],
    ...userSettings(inputs),
    ...fixedSettings(inputs),
    ...STEADY_SETTINGS,
    ...Object.entries({
      listen_addresses: listen.host,
      port: String(listen.port),
      unix_socket_directories: postgresql.publicSocket && machine.hasPublicSocket
        ? `${runDir}, ${PUBLIC_SOCKET_DIR}`
        : runDir,
      unix_socket_permissions: "0777",
      cluster_name: cluster.name,
      data_directory: dataDir,
      config_file: `${dataDir}/postgresql.conf`,
      hba_file: `${dataDir}/pgraft_hba.conf`,
      ident_file: `${dataDir}/pgraft_ident.conf`,
      log_destination: logDestination(parameters),
      log_directory: runDir,
      log_filename: "server.log",
      log_rotation_age: "0",
      log_rotation_size: "0",
      synchronous_standby_names: "the standbys that have caught up",
      ...tls,
    }),
  ]);
}

/** Returns the risk of changing a parameter, or null if it is harmless or the operator has set the value. */
function riskOf(comparison: Comparison, name: string, before: string, after: string): string | null {
  const { source, server, config, overrides } = comparison;
  if (`postgresql.parameters.${name}` in overrides) return null;

  // The adoption restarts the server, which activates a pending value unless pgraft sets that parameter itself.
  const isSetByPgraft = ownedReason(name) !== null;
  if (server.running[name]?.isPending && !isSetByPgraft) {
    return "the restart will apply a pending change from the configuration files";
  }

  switch (name) {
    case "listen_addresses":
      return listenRisk(comparison, before, after);
    case "unix_socket_directories":
      return socketRisk(comparison, before, after);
    case "unix_socket_permissions":
      return "all OS users on this host will have access to the Unix socket";
    case "lc_messages":
      return ENGLISH_LOCALE.test(before) ? null : "error messages will be in English";
    case "ssl": {
      const hasSslRules = parseHba(server.hba).some(({ type }) => type.endsWith("ssl"));
      return hasSslRules ? "connections will match different hostssl and hostnossl rules" : null;
    }
    case "ssl_ca_file":
      return before === "" || before === config.postgresql.tlsCa
        ? null
        : "client certificates will be verified against a different CA";
    case "ssl_crl_file":
    case "ssl_crl_dir":
      return "client certificates will no longer be checked for revocation";
    case "synchronous_standby_names":
      // Patroni maintains this list, as pgraft will. A list that the operator has written is lost.
      return source === "patroni" || before === "" ? null : "commits will not wait for these standbys";
    case "synchronous_commit":
      return before === "remote_apply" ? "committed changes may not be visible on standbys immediately" : null;
    case "archive_mode":
      return "archiving is disabled so that the new nodes do not write to the source server's WAL archive";
    default:
      return null;
  }
}

/** Names the addresses of this machine at which remote clients gain or lose access. */
function listenRisk({ source, server, machine }: Comparison, before: string, after: string): string | null {
  // The clients of a remote source have to move to another address in any case.
  if (source === "remote") return null;
  const acceptingRules = parseHba(server.hba).filter(({ method }) => method !== "reject");
  const risks: string[] = [];
  for (const address of machine.addresses) {
    const willListen = listensAt(after, address);
    if (isLoopback(address) || listensAt(before, address) === willListen) continue;
    // The change matters only if pg_hba admits another machine.
    if (acceptingRules.some((rule) => mayBeRemote(rule.address, address))) {
      risks.push(`remote clients can ${willListen ? "now" : "no longer"} connect to ${address}`);
    }
  }
  return risks.length === 0 ? null : risks.join(", ");
}

function listensAt(listenAddresses: string, address: string): boolean {
  const wildcard = address.includes(":") ? "::" : "0.0.0.0";
  return listenAddresses.split(",").some((host) => ["*", address, wildcard].includes(host.trim()));
}

/** Whether a rule's address can match another machine, in the address family of `listenAddress`. */
function mayBeRemote(rule: HbaAddress, listenAddress: string): boolean {
  if (rule.kind !== "network") return rule.kind !== "samehost";
  const { address, mask } = rule;
  if (address.length !== ipBytes(listenAddress)?.length) return false;

  // Within 127.0.0.0/8, or exactly ::1/128.
  const isLoopbackOnly = address.length === IPV4_BYTES
    ? address[0] === 127 && mask[0] === 255
    : address.slice(0, -1).every((byte) => byte === 0) && address.at(-1) === 1 && mask.at(-1) === 255;
  return !isLoopbackOnly;
}

/** Returns the risk of opening a Unix socket where there was none, or of moving it away from local clients. */
function socketRisk({ source, server }: Comparison, before: string, after: string): string | null {
  const hasLocalRules = /^\s*local\s/m.test(server.hba);
  if (server.running["unix_socket_directories"]?.value === "" && hasLocalRules) {
    return "a Unix socket will be created, so the local pg_hba rules will start allowing connections from OS users";
  }
  if (source === "remote" || before === "") return null;
  const keepsDirectory = socketDirectories(before).some((path) => socketDirectories(after).includes(path));
  return keepsDirectory ? null : "local clients will not find the Unix socket in its previous directory";
}

/** Splits `unix_socket_directories`. Drops trailing slashes, and treats /var/run as /run. */
function socketDirectories(list: string): string[] {
  return list.split(",").map((path) => path.trim().replaceAll(/^\/var(?=\/run\/)|\/+$/g, ""));
}

/** Truncates a value at a password, in either a connection string or a URL. */
function redactValue(value: string): string {
  return value.replace(/(password\s*=|:\/\/[^\s:@/]*:(?=\S*@)).*/i, "$1…");
}
