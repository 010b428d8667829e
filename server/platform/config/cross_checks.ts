/**
 * Validates the constraints that involve more than one setting.
 *
 * `values.get()` returns undefined for a setting that failed to parse, and null for one that is empty. The checks skip
 * the former, so that one mistake produces one error.
 *
 * @module
 */
import {
  formatDuration,
  formatHostPort,
  type HostPort,
  isBlockedPort,
  isUnspecified,
  MIN_HEARTBEATS,
} from "../../../base/mod.ts";
import { POSTGRESQL_SETTINGS } from "./sections/postgresql.ts";
import { ROUTER_SETTINGS } from "./sections/router.ts";
import type { SettingDefinition } from "./sections/value_types.ts";
import { settingName } from "./setting_names.ts";
import { API_SETTINGS, CLUSTER_SETTINGS, NODE_SETTINGS, RAFT_SETTINGS } from "./settings.ts";
import type { SettingValues } from "./values.ts";

/** How to create a valid secret. */
const SECRET_HINT = "openssl rand -hex 32, saved in a file with mode 600 owned by the user that runs pgraft";

type AnySetting = SettingDefinition<unknown>;

/** Records an error in `values` for each violated constraint. */
export function crossCheckSettings(values: SettingValues): void {
  const checks = [
    checkElectionTimeout,
    checkBootstrapOrJoin,
    checkOwnMember,
    checkAdvertised,
    checkSecret,
    checkPorts,
    checkApi,
    checkTls,
    checkPostgres,
    checkReplica,
  ];
  for (const check of checks) check(values);
}

/** Two settings that contradict each other. */
interface Conflict {
  /** In the order in which the error names them. */
  readonly settings: readonly [AnySetting, AnySetting];
  /** The setting at whose origin the error is reported. */
  readonly culprit: AnySetting;
  /** Describes a valid combination. */
  readonly allowed: string;
}

function refuseConflict(values: SettingValues, { settings, culprit, allowed }: Conflict): void {
  const described = settings.map((setting) => values.describe(setting)).join(" and ");
  values.refuse(culprit, `${described}; allowed: ${allowed}`);
}

/** A setting that works only if another one is set too. */
interface Dependency {
  readonly setting: AnySetting;
  readonly needs: AnySetting;
  readonly advice: string;
}

function isUnmet(values: SettingValues, { setting, needs }: Dependency): boolean {
  return Boolean(values.get(setting)) && values.get(needs) === null;
}

function checkDependency(values: SettingValues, dependency: Dependency): void {
  if (!isUnmet(values, dependency)) return;
  const { setting, needs, advice } = dependency;
  values.refuseValue(setting, `, but ${settingName(needs)} is not set; ${advice}`);
}

/** The election timeout must span several heartbeats, or one late heartbeat would start an election. */
function checkElectionTimeout(values: SettingValues): void {
  const heartbeat = RAFT_SETTINGS.heartbeatIntervalMs;
  const timeout = RAFT_SETTINGS.electionTimeoutMs;
  const heartbeatMs = values.get(heartbeat);
  const timeoutMs = values.get(timeout);
  if (heartbeatMs === undefined || timeoutMs === undefined) return;

  const minimumMs = heartbeatMs * MIN_HEARTBEATS;
  if (timeoutMs >= minimumMs) return;
  refuseConflict(values, {
    settings: [timeout, heartbeat],
    culprit: values.isDefault(timeout) ? heartbeat : timeout,
    allowed: `an election timeout of at least ${MIN_HEARTBEATS} heartbeats, ${formatDuration(minimumMs)}`,
  });
}

/** A node either bootstraps a new cluster or joins a running one, so exactly one of the two lists must be set. */
function checkBootstrapOrJoin(values: SettingValues): void {
  const { members, join } = CLUSTER_SETTINGS;
  const initialMembers = values.get(members);
  const peers = values.get(join);
  if (initialMembers === undefined || peers === undefined) return;

  const bootstraps = initialMembers.length > 0;
  const joins = peers.length > 0;
  if (bootstraps && joins) {
    refuseConflict(values, {
      settings: [join, members],
      culprit: join,
      allowed: "only one of them (members to bootstrap a cluster, join to join an existing one)",
    });
  } else if (!bootstraps && !joins) {
    values.refuse(
      null,
      "Neither cluster.members nor cluster.join is set; set members in [cluster] to " +
        "bootstrap a cluster (1@10.0.0.1:7400, 2@10.0.0.2:7400), or set join to the Raft addresses of an existing cluster",
    );
  }
}

/** An initial member must list itself, at the address that it advertises. */
function checkOwnMember(values: SettingValues): void {
  const id = values.get(NODE_SETTINGS.id);
  const members = values.get(CLUSTER_SETTINGS.members);
  if (!id || !members?.length) return;

  const self = members.find((member) => member.id === id);
  const advertised = values.get(RAFT_SETTINGS.advertise);
  if (!self) {
    const ownId = values.describe(NODE_SETTINGS.id);
    values.refuseValue(
      CLUSTER_SETTINGS.members,
      `, which does not include this node: ${ownId}; add this node, or set cluster.join instead`,
    );
  } else if (advertised && formatHostPort(advertised) !== formatHostPort(self.address)) {
    values.refuseValue(
      RAFT_SETTINGS.advertise,
      `, but cluster.members has ${id}@${formatHostPort(self.address)}; allowed: the same address in both`,
    );
  }
}

/** Why an address cannot be connected to, or null. HTTP addresses are used with `fetch`, which blocks some ports. */
function whyUnreachable({ host, port }: HostPort, protocol: "http" | "postgres" = "http"): string | null {
  if (isUnspecified(host)) return "which is a wildcard address";
  return protocol === "http" && isBlockedPort(port) ? "which uses a port that HTTP clients block" : null;
}

/** Other nodes must be able to connect to every advertised address. */
function checkAdvertised(values: SettingValues): void {
  const members = values.get(CLUSTER_SETTINGS.members) ?? [];
  const unreachable = members.find(({ address }) => whyUnreachable(address));
  if (unreachable) {
    const { id, address } = unreachable;
    values.refuse(
      CLUSTER_SETTINGS.members,
      `cluster.members has ${id}@${formatHostPort(address)}, ${whyUnreachable(address)}; ` +
        "allowed: an address that the other nodes can connect to",
    );
  }

  for (const setting of [RAFT_SETTINGS.advertise, API_SETTINGS.advertise, POSTGRESQL_SETTINGS.advertise]) {
    const address = values.get(setting);
    if (!address) continue;
    const why = whyUnreachable(address, setting === POSTGRESQL_SETTINGS.advertise ? "postgres" : "http");
    if (!why) continue;

    // Skip an address that was derived from one which is already reported.
    const inheritsWildcard = isUnspecified(address.host) && setting !== RAFT_SETTINGS.advertise &&
      values.isDefault(setting);
    const isMemberAddress = members.some((member) => formatHostPort(member.address) === formatHostPort(address));
    if (inheritsWildcard || isMemberAddress) continue;
    values.refuseValue(setting, `, ${why}; set ${settingName(setting)} to an address that other hosts can connect to`);
  }
}

/** A node that bootstraps alone generates its secret. Every other node must be given the shared one. */
function checkSecret(values: SettingValues): void {
  const { secretFile, members, join } = CLUSTER_SETTINGS;
  const joins = Boolean(values.get(join)?.length);
  const initialMembers = values.get(members)?.length ?? 0;

  // `checkBootstrapOrJoin` reports when both or neither of members and join are set.
  const bootstraps = initialMembers > 0;
  if (joins === bootstraps) return;
  const lacksSecret = values.get(secretFile) === null;
  const bootstrapsAlone = initialMembers === 1;
  if (!lacksSecret || bootstrapsAlone) return;

  let culprit: AnySetting = secretFile;
  let missing = values.describe(secretFile);
  if (values.isDefault(secretFile)) {
    // A default has no line to point to, so report the error at the setting that makes the secret necessary.
    culprit = joins ? join : members;
    missing = `cluster.secret_file is not set and ${secretFile.default} does not exist`;
  }

  const hint = joins
    ? "copy the secret from an existing node: its cluster.secret_file, or the file secret in its node.data_dir"
    : `create one secret for all nodes: ${SECRET_HINT}`;
  values.refuse(culprit, `Nodes authenticate with a shared secret, but ${missing}; ${hint}`);
}

/** Whether two listeners would bind the same port. A wildcard host overlaps with every other host. */
function collide(a?: HostPort | null, b?: HostPort | null): boolean {
  if (!a || !b) return false;
  return a.port === b.port && (a.host === b.host || isUnspecified(a.host) || isUnspecified(b.host));
}

/** No two listeners may share a port. */
function checkPorts(values: SettingValues): void {
  const settings: SettingDefinition<HostPort | null>[] = [
    RAFT_SETTINGS.listen,
    API_SETTINGS.listen,
    POSTGRESQL_SETTINGS.listen,
    ROUTER_SETTINGS.readWrite,
    ROUTER_SETTINGS.readOnly,
  ];
  for (const [index, later] of settings.entries()) {
    const earlier = settings.slice(0, index).find((setting) => collide(values.get(setting), values.get(later)));
    if (!earlier) continue;
    refuseConflict(values, {
      settings: [earlier, later],
      culprit: values.isDefault(later) ? earlier : later,
      allowed: "a different port for each",
    });
  }
}

function checkApi(values: SettingValues): void {
  const { tlsCert, tlsKey, tlsCa, tlsVerifyClients, tokenFile, routeTokenFile } = API_SETTINGS;
  // These mistakes tend to have one cause, so report only the first.
  const unmet = [
    { setting: tlsCert, needs: tlsKey, advice: "set both or neither" },
    { setting: tlsKey, needs: tlsCert, advice: "set both or neither" },
    { setting: tlsVerifyClients, needs: tlsCert, advice: "set both" },
    { setting: tlsVerifyClients, needs: tlsCa, advice: "set both" },
  ].find((dependency) => isUnmet(values, dependency));
  if (unmet) checkDependency(values, unmet);

  if (values.get(tokenFile) && values.get(tokenFile) === values.get(routeTokenFile)) {
    values.refuseValue(
      routeTokenFile,
      ", the same as api.token_file; allowed: a separate file, so that the router's token cannot make changes",
    );
  }
}

/** The certificate, its key and the certificate authority must be set together. */
function checkTlsFiles(
  values: SettingValues,
  { tlsCert, tlsKey, tlsCa }: typeof RAFT_SETTINGS | typeof POSTGRESQL_SETTINGS,
): void {
  const settings = [tlsCert, tlsKey, tlsCa];
  const configured = settings.find((setting) => values.get(setting));
  const missing = settings.filter((setting) => values.get(setting) === null).map(settingName);
  if (!configured || missing.length === 0) return;
  const verb = missing.length === 1 ? "is" : "are";
  values.refuseValue(configured, `, but ${missing.join(" and ")} ${verb} not set; set all three or none`);
}

function checkTls(values: SettingValues): void {
  const raft = RAFT_SETTINGS;
  checkTlsFiles(values, raft);
  checkDependency(values, { setting: raft.tlsCaKey, needs: raft.tlsCa, advice: "set both or neither" });
  checkTlsFiles(values, POSTGRESQL_SETTINGS);

  // In these sections, `auto_tls` reuses the certificate of `[raft]`. Without one, the port would silently lack TLS.
  for (const { autoTls, tlsCert } of [API_SETTINGS, POSTGRESQL_SETTINGS]) {
    const lacksCertificate = values.get(tlsCert) === null && values.get(raft.tlsCert) === null;
    if (values.get(autoTls) && lacksCertificate) {
      values.refuseValue(autoTls, ", but [raft] has no certificate; set raft.auto_tls too");
    }
  }
}

function checkPostgres(values: SettingValues): void {
  const { dataDir, firstUser, firstUserPasswordFile } = POSTGRESQL_SETTINGS;
  checkDependency(values, { setting: firstUserPasswordFile, needs: firstUser, advice: "set both or neither" });

  const nodeDir = values.get(NODE_SETTINGS.dataDir);
  const postgresDir = values.get(dataDir);
  if (!nodeDir || !postgresDir) return;

  // Cloning a standby replaces PostgreSQL's directory, which therefore must not contain the Raft log.
  const postgresPrefix = postgresDir.endsWith("/") ? postgresDir : `${postgresDir}/`;
  if (!`${nodeDir}/`.startsWith(postgresPrefix)) return;
  refuseConflict(values, {
    settings: [dataDir, NODE_SETTINGS.dataDir],
    culprit: dataDir,
    allowed: "a dedicated data directory that does not contain node.data_dir",
  });
}

function checkReplica(values: SettingValues): void {
  const { replica } = NODE_SETTINGS;
  const { managed } = POSTGRESQL_SETTINGS;
  if (!values.get(replica) || values.get(managed) !== false) return;
  refuseConflict(values, {
    settings: [replica, managed],
    culprit: replica,
    allowed: "a read replica that runs PostgreSQL",
  });
}
