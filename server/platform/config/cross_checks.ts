import {
  formatDuration,
  formatHostPort,
  type HostPort,
  isBlockedPort,
  isLoopback,
  isUnspecified,
  MIN_HEARTBEATS,
} from "../../../base/mod.ts";
import { POSTGRESQL_SETTINGS } from "../../ha/settings.ts";
import { ROUTER_SETTINGS } from "../../router/settings.ts";
import { type ConfigProblem, formatOrigin } from "./origin.ts";
import { settingOf } from "./setting_names.ts";
import {
  API_SETTINGS,
  BRIDGE_SETTINGS,
  CLUSTER_SETTINGS,
  NODE_SETTINGS,
  RAFT_SETTINGS,
} from "./settings.ts";
import { resolvedValueOf, type ResolvedValues } from "./sources.ts";
import type { SettingDefinition } from "./value_types.ts";

/** Formats `section.key is value (origin)`. */
function describeSetting(
  values: ResolvedValues,
  row: SettingDefinition<unknown>,
): string {
  const value = resolvedValueOf(values, row);
  const settled = values.get(row);
  if (value === undefined || settled === undefined) return settingOf(row).name;
  const text = row.type.format(value);
  const shown = text === "" ? "empty" : text;
  return `${settingOf(row).name} is ${shown} (${formatOrigin(settled.origin)})`;
}

function problem(
  values: ResolvedValues,
  row: SettingDefinition<unknown>,
  message: string,
): ConfigProblem {
  return { origin: values.get(row)?.origin ?? null, message };
}

function isExplicit(
  values: ResolvedValues,
  row: SettingDefinition<unknown>,
): boolean {
  const origin = values.get(row)?.origin;
  return origin !== undefined && origin.kind !== "default";
}

function checkTimes(values: ResolvedValues): ConfigProblem[] {
  const heartbeat = RAFT_SETTINGS.heartbeatIntervalMs;
  const timeout = RAFT_SETTINGS.electionTimeoutMs;
  const heartbeatMs = resolvedValueOf(values, heartbeat);
  const timeoutMs = resolvedValueOf(values, timeout);
  if (heartbeatMs === undefined || timeoutMs === undefined) return [];
  const leastMs = heartbeatMs * MIN_HEARTBEATS;
  if (timeoutMs >= leastMs) return [];
  const culprit = isExplicit(values, timeout) ? timeout : heartbeat;
  return [problem(
    values,
    culprit,
    `${describeSetting(values, timeout)} and ${
      describeSetting(values, heartbeat)
    }; ` +
      `allowed: an election timeout of at least ${MIN_HEARTBEATS} heartbeats, ${
        formatDuration(leastMs)
      }`,
  )];
}

function checkFormation(values: ResolvedValues): ConfigProblem[] {
  const { members, join } = CLUSTER_SETTINGS;
  const founding = resolvedValueOf(values, members);
  const peers = resolvedValueOf(values, join);
  if (founding === undefined || peers === undefined) return [];
  if (founding.length > 0 && peers.length > 0) {
    return [problem(
      values,
      join,
      `${describeSetting(values, join)} and ${
        describeSetting(values, members)
      }; ` +
        `allowed: one of them, members for a node that founds the cluster, join for one that comes later`,
    )];
  }
  if (founding.length > 0 || peers.length > 0) return [];
  return [{
    origin: null,
    message:
      "Neither cluster.members nor cluster.join is set; set members in [cluster] to " +
      "found a cluster (1@10.0.0.1:7400, 2@10.0.0.2:7400), or join to the peers of a running one",
  }];
}

function checkOwnMember(values: ResolvedValues): ConfigProblem[] {
  const id = resolvedValueOf(values, NODE_SETTINGS.id);
  const members = resolvedValueOf(values, CLUSTER_SETTINGS.members) ?? [];
  if (id === undefined || members.length === 0) return [];
  const own = members.find((member) => member.id === id);
  if (own === undefined) {
    return [problem(
      values,
      CLUSTER_SETTINGS.members,
      `${
        describeSetting(values, CLUSTER_SETTINGS.members)
      } without this node, ` +
        `${
          describeSetting(values, NODE_SETTINGS.id)
        }; add it, or set cluster.join instead`,
    )];
  }
  const advertise = resolvedValueOf(values, RAFT_SETTINGS.advertise);
  if (advertise === undefined) return [];
  if (formatHostPort(advertise) === formatHostPort(own.address)) return [];
  return [problem(
    values,
    RAFT_SETTINGS.advertise,
    `${
      describeSetting(values, RAFT_SETTINGS.advertise)
    }, but cluster.members has ` +
      `${id}@${formatHostPort(own.address)}; allowed: the same address in both`,
  )];
}

/** Why an address cannot be connected to, or null. HTTP addresses are used with `fetch`, which blocks some ports. */
function unreachableReason(
  { host, port }: HostPort,
  isHttp: boolean,
): string | null {
  if (isUnspecified(host)) return "which is a wildcard address";
  return isHttp && isBlockedPort(port) ? "whose port HTTP clients block" : null;
}

function checkMemberAddresses(values: ResolvedValues): ConfigProblem[] {
  const members = resolvedValueOf(values, CLUSTER_SETTINGS.members) ?? [];
  const wrong = members.find(({ address }) => unreachableReason(address, true));
  if (wrong === undefined) return [];
  return [problem(
    values,
    CLUSTER_SETTINGS.members,
    `cluster.members has ${wrong.id}@${formatHostPort(wrong.address)}, ` +
      `${
        unreachableReason(wrong.address, true)
      }; allowed: the address at which the peers reach the member`,
  )];
}

function checkAdvertised(values: ResolvedValues): ConfigProblem[] {
  const members = resolvedValueOf(values, CLUSTER_SETTINGS.members) ?? [];
  const rows = [
    RAFT_SETTINGS.advertise,
    API_SETTINGS.advertise,
    POSTGRESQL_SETTINGS.advertise,
  ];
  return rows.flatMap((row) => {
    const address = resolvedValueOf(values, row);
    if (address === undefined) return [];
    const why = unreachableReason(
      address,
      row !== POSTGRESQL_SETTINGS.advertise,
    );
    if (why === null) return [];
    const isFollowUp = isUnspecified(address.host) &&
      row !== RAFT_SETTINGS.advertise && !isExplicit(values, row);
    // A bad address in cluster.members is reported by `checkMemberAddresses`.
    const isMember = members.some((member) =>
      formatHostPort(member.address) === formatHostPort(address)
    );
    if (isFollowUp || isMember) return [];
    return [problem(
      values,
      row,
      `${describeSetting(values, row)}, ${why}; set ${
        settingOf(row).name
      } to the address at which others reach this node`,
    )];
  });
}

/** How to create a valid secret. */
const SECRET_HINT =
  "openssl rand -hex 32, in a file of mode 600 that belongs to the user who runs pgraft";

/** A node that bootstraps alone generates its secret. Every other node must be given the shared one. */
function checkSecret(values: ResolvedValues): ConfigProblem[] {
  const { secretFile, members, join } = CLUSTER_SETTINGS;
  if (resolvedValueOf(values, secretFile) !== null) return [];
  const joins = (resolvedValueOf(values, join) ?? []).length > 0;
  const founders = (resolvedValueOf(values, members) ?? []).length;
  // `checkFormation` reports when both or neither of members and join are set.
  if (joins === founders > 0 || founders === 1) return [];
  const isDefault = values.get(secretFile)?.origin.kind === "default";
  const missing = isDefault
    ? `cluster.secret_file is not set, nor is there ${secretFile.default}`
    : describeSetting(values, secretFile);
  const mend = joins
    ? "copy the secret of a member: its cluster.secret_file, or the file secret in its node.data_dir"
    : `make one for all of them: ${SECRET_HINT}`;
  return [problem(
    values,
    isDefault ? joins ? join : members : secretFile,
    `Nodes authenticate with a shared secret, and ${missing}; ${mend}`,
  )];
}

interface Listener {
  readonly row: SettingDefinition<unknown>;
  readonly address: HostPort;
}

function listeners(values: ResolvedValues): Listener[] {
  const rows = [
    RAFT_SETTINGS.listen,
    API_SETTINGS.listen,
    POSTGRESQL_SETTINGS.listen,
    ROUTER_SETTINGS.readWrite,
    ROUTER_SETTINGS.readOnly,
    BRIDGE_SETTINGS.listen,
  ];
  return rows.flatMap((row) => {
    const address = resolvedValueOf<HostPort | null>(values, row) ?? null;
    return address === null ? [] : [{ row, address }];
  });
}

function collide(a: HostPort, b: HostPort): boolean {
  return a.port === b.port &&
    (a.host === b.host || isUnspecified(a.host) || isUnspecified(b.host));
}

function checkPorts(values: ResolvedValues): ConfigProblem[] {
  const all = listeners(values);
  return all.flatMap((later, index) => {
    const earlier = all.slice(0, index).find((other) =>
      collide(other.address, later.address)
    );
    if (earlier === undefined) return [];
    const culprit = isExplicit(values, later.row) ? later.row : earlier.row;
    return [problem(
      values,
      culprit,
      `${describeSetting(values, earlier.row)} and ` +
        `${
          describeSetting(values, later.row)
        }; allowed: a port of its own for each`,
    )];
  });
}

/** Reports `row` if it is set and `needed` is not. */
function checkDependency(
  values: ResolvedValues,
  row: SettingDefinition<string | null>,
  needed: SettingDefinition<string | null>,
): ConfigProblem[] {
  if ((resolvedValueOf(values, row) ?? null) === null) return [];
  if (resolvedValueOf(values, needed) !== null) return [];
  const message = `${describeSetting(values, row)}, but ${
    settingOf(needed).name
  } is not set; set both or none`;
  return [problem(values, row, message)];
}

function checkApiTls(values: ResolvedValues): ConfigProblem[] {
  const { tlsCert, tlsKey, tlsCa, tlsVerifyClients } = API_SETTINGS;
  const problems = [
    ...checkDependency(values, tlsCert, tlsKey),
    ...checkDependency(values, tlsKey, tlsCert),
  ];
  if (resolvedValueOf(values, tlsVerifyClients) !== true) return problems;
  const missing = [tlsCert, tlsCa].find((row) =>
    resolvedValueOf(values, row) === null
  );
  if (missing === undefined || problems.length > 0) return problems;
  return [problem(
    values,
    tlsVerifyClients,
    `${describeSetting(values, tlsVerifyClients)}, but ${
      settingOf(missing).name
    } is not set; set it too`,
  )];
}

/** Loopback trust needs a loopback listener: forwarded remote clients could otherwise appear to be local. */
function checkTrust(values: ResolvedValues): ConfigProblem[] {
  const { listen, trustLoopback } = API_SETTINGS;
  const address = resolvedValueOf(values, listen);
  const isSafe = resolvedValueOf(values, trustLoopback) !== true ||
    address === undefined || isLoopback(address.host);
  if (isSafe) return [];
  return [problem(
    values,
    trustLoopback,
    `${describeSetting(values, trustLoopback)} and ${
      describeSetting(values, listen)
    }, which other machines reach; allowed: for trials on 127.0.0.1 only, so leave it out and use tokens`,
  )];
}

function checkApiFiles(values: ResolvedValues): ConfigProblem[] {
  const { tokenFile, readTokenFile } = API_SETTINGS;
  const problems = [...checkTrust(values), ...checkApiTls(values)];
  const token = resolvedValueOf(values, tokenFile) ?? null;
  const readToken = resolvedValueOf(values, readTokenFile) ?? null;
  if (readToken !== null && token === null) {
    problems.push(problem(
      values,
      readTokenFile,
      `${
        describeSetting(values, readTokenFile)
      }, but api.token_file is not set; set it too`,
    ));
  }
  const bridge =
    resolvedValueOf<HostPort | null>(values, BRIDGE_SETTINGS.listen) ??
      null;
  if (bridge !== null && token === null) {
    problems.push(problem(
      values,
      BRIDGE_SETTINGS.listen,
      `${
        describeSetting(values, BRIDGE_SETTINGS.listen)
      }, but api.token_file is not set, whose token is the password there; set it too`,
    ));
  }
  if (readToken !== null && readToken === token) {
    problems.push(problem(
      values,
      readTokenFile,
      `${
        describeSetting(values, readTokenFile)
      }, the same as api.token_file; ` +
        "allowed: a file of its own, or the read token would allow changes too",
    ));
  }
  return problems;
}

/** The SQL listener has no TLS, so an administrator's traffic must stay on loopback. */
function checkBridge(values: ResolvedValues): ConfigProblem[] {
  const { listen } = BRIDGE_SETTINGS;
  const address = resolvedValueOf<HostPort | null>(values, listen) ?? null;
  if (address === null || isLoopback(address.host)) return [];
  return [problem(
    values,
    listen,
    `${
      describeSetting(values, listen)
    }, which other machines reach, and there is no TLS; allowed: an address ` +
      "of loopback, which others reach through a tunnel such as that of ssh",
  )];
}

function checkPeerTls(values: ResolvedValues): ConfigProblem[] {
  const { tlsCert, tlsCa, tlsCaKey, tlsOptional } = RAFT_SETTINGS;
  const problems = [
    ...checkTlsFiles(values, RAFT_SETTINGS),
    ...checkDependency(values, tlsCaKey, tlsCa),
  ];
  const isAlone = resolvedValueOf(values, tlsOptional) === true &&
    resolvedValueOf(values, tlsCert) === null;
  if (!isAlone || problems.length > 0) return problems;
  return [problem(
    values,
    tlsOptional,
    `${
      describeSetting(values, tlsOptional)
    }, but raft.tls_cert is not set; set tls_cert, tls_key and tls_ca too, or leave it out`,
  )];
}

/** Without this, a port that should have TLS would silently have none. */
function checkAutoTls(values: ResolvedValues): ConfigProblem[] {
  return [API_SETTINGS, POSTGRESQL_SETTINGS].filter(({ autoTls, tlsCert }) =>
    resolvedValueOf(values, autoTls) === true &&
    resolvedValueOf(values, tlsCert) === null &&
    resolvedValueOf(values, RAFT_SETTINGS.tlsCert) === null
  ).map(({ autoTls }) =>
    problem(
      values,
      autoTls,
      `${
        describeSetting(values, autoTls)
      }, but [raft] has no certificate; set raft.auto_tls too`,
    )
  );
}

function checkServerTls(values: ResolvedValues): ConfigProblem[] {
  return checkTlsFiles(values, POSTGRESQL_SETTINGS);
}

function checkTlsFiles(
  values: ResolvedValues,
  { tlsCert, tlsKey, tlsCa }:
    | typeof RAFT_SETTINGS
    | typeof POSTGRESQL_SETTINGS,
): ConfigProblem[] {
  const rows = [tlsCert, tlsKey, tlsCa];
  const given = rows.find((row) =>
    (resolvedValueOf(values, row) ?? null) !== null
  );
  const missing = rows.filter((row) => resolvedValueOf(values, row) === null);
  if (given === undefined || missing.length === 0) return [];
  const names = missing.map((row) => settingOf(row).name).join(" and ");
  return [problem(
    values,
    given,
    `${
      describeSetting(values, given)
    }, but ${names} is not set; set all three or none`,
  )];
}

function checkFirstUser(values: ResolvedValues): ConfigProblem[] {
  const { firstUser, firstUserPasswordFile } = POSTGRESQL_SETTINGS;
  if ((resolvedValueOf(values, firstUserPasswordFile) ?? null) === null) {
    return [];
  }
  if (resolvedValueOf(values, firstUser) !== null) return [];
  return [problem(
    values,
    firstUserPasswordFile,
    `${
      describeSetting(values, firstUserPasswordFile)
    }, but postgresql.first_user is not set; set it too, or neither`,
  )];
}

function checkDirectories(values: ResolvedValues): ConfigProblem[] {
  const node = resolvedValueOf(values, NODE_SETTINGS.dataDir);
  const postgresql = resolvedValueOf(values, POSTGRESQL_SETTINGS.dataDir);
  if (node === undefined || postgresql === undefined) return [];
  const inside = `${node}/`.startsWith(
    postgresql === "/" ? "/" : `${postgresql}/`,
  );
  if (!inside) return [];
  return [problem(
    values,
    POSTGRESQL_SETTINGS.dataDir,
    `${describeSetting(values, POSTGRESQL_SETTINGS.dataDir)} and ${
      describeSetting(values, NODE_SETTINGS.dataDir)
    }; ` +
      "allowed: a directory of PostgreSQL's own that does not hold node.data_dir",
  )];
}

/** Without PostgreSQL, the postgresql, router and bridge settings have no effect and are not checked. */
function relevantValues(values: ResolvedValues): ResolvedValues {
  if (resolvedValueOf(values, POSTGRESQL_SETTINGS.managed) !== false) {
    return values;
  }
  const ignored = new Set<SettingDefinition<unknown>>([
    ...Object.values(POSTGRESQL_SETTINGS),
    ...Object.values(ROUTER_SETTINGS),
    ...Object.values(BRIDGE_SETTINGS),
  ]);
  return new Map([...values].filter(([row]) => !ignored.has(row)));
}

/**
 * Checks the constraints between settings.
 *
 * @param all The valid values. Checks that need an invalid one are skipped.
 * @returns The conflicts.
 */
export function crossCheckSettings(all: ResolvedValues): ConfigProblem[] {
  const values = relevantValues(all);
  return [
    checkTimes,
    checkFormation,
    checkOwnMember,
    checkMemberAddresses,
    checkAdvertised,
    checkSecret,
    checkPorts,
    checkApiFiles,
    checkBridge,
    checkPeerTls,
    checkServerTls,
    checkAutoTls,
    checkFirstUser,
    checkDirectories,
  ].flatMap((check) => check(values));
}
