/**
 * Translates Patroni's settings into pgraft's. A setting without an equivalent becomes a note that explains why.
 *
 * @module
 */
import { formatHostPort } from "../../base/mod.ts";
import { type Imported, importHba, importParameters, mergeImported, type MutableSettings } from "./import.ts";
import { effectivePatroniKeys, isPatroniTrue, keysBelow, type PatroniKeys } from "./patroni_file.ts";

const DEFAULT_API_PORT = 8008;
const DEFAULT_POSTGRES_PORT = 5432;
const WILDCARD_OR_LIST = /[*,]/;

/**
 * Returns a converter for addresses. Patroni allows `*`, several hosts and no port, whereas a node listens either on
 * one address or on all.
 */
function addressConverter(defaultPort: number): (text: string) => string {
  return (text) => {
    const [, hosts = text, port = defaultPort] = /^(.*):(\d+)$/.exec(text) ?? [];
    const listensOnAll = hosts === "" || WILDCARD_OR_LIST.test(hosts);
    // formatHostPort() adds the brackets of an IPv6 address again.
    const host = listensOnAll ? "0.0.0.0" : hosts.replaceAll(/[[\]]/g, "");
    return formatHostPort({ host, port: Number(port) });
  };
}

/** pgraft's setting for each of Patroni's keys that has one. */
const EQUIVALENTS = new Map<string, { readonly name: string; readonly convert?: (text: string) => string }>([
  ["scope", { name: "cluster.name", convert: (text) => text.replaceAll("/", "-") }],
  ["name", { name: "node.name" }],
  ["restapi.listen", { name: "api.listen", convert: addressConverter(DEFAULT_API_PORT) }],
  ["restapi.connect_address", { name: "api.advertise", convert: addressConverter(DEFAULT_API_PORT) }],
  ["restapi.certfile", { name: "api.tls_cert" }],
  ["restapi.keyfile", { name: "api.tls_key" }],
  ["restapi.cafile", { name: "api.tls_ca" }],
  ["restapi.verify_client", { name: "api.tls_verify_clients", convert: (text) => String(text === "required") }],
  ["postgresql.listen", { name: "postgresql.listen", convert: addressConverter(DEFAULT_POSTGRES_PORT) }],
  ["postgresql.connect_address", { name: "postgresql.advertise", convert: addressConverter(DEFAULT_POSTGRES_PORT) }],
  ["postgresql.data_dir", { name: "postgresql.data_dir" }],
  ["postgresql.bin_dir", { name: "postgresql.bin_dir" }],
  ["postgresql.authentication.superuser.username", { name: "postgresql.superuser" }],
  ["maximum_lag_on_failover", { name: "cluster.maximum_lag_on_failover" }],
  ["log.level", { name: "log.level", convert: (text) => text.toLowerCase().replace("critical", "fatal") }],
  ["log.type", { name: "log.format", convert: (text) => text === "json" ? "json" : "text" }],
]);

/** Keys that other functions translate, and that therefore need no note. */
const TRANSLATED_SEPARATELY =
  /^(postgresql\.parameters\.|(postgresql|bootstrap)\.pg_hba$|postgresql\.pg_ident$|synchronous_mode(_strict)?$)/;

/** Why keys have no equivalent. The first matching pattern applies, and the note names the text that it matched. */
const UNSUPPORTED: readonly (readonly [keys: RegExp, reason: string])[] = [
  [
    /^(etcd3?|consul|zookeeper|exhibitor|kubernetes|raft|namespace|failsafe_mode)\b/,
    "pgraft stores the cluster state on its own nodes and writes no leader key",
  ],
  [
    /^(ttl|loop_wait|retry_timeout|(primary|master)_st\w+)/,
    "failure detection is controlled by cluster.failover_timeout",
  ],
  [/^watchdog/, "an isolated primary cannot commit and stops accepting connections"],
  [/^(synchronous_node_count|maximum_lag_on_syncnode)/, "commits wait for a majority of the database nodes"],
  [/^(restapi\.(authentication|allowlist\w*)|ctl)\b/, "API clients authenticate with a token: see pgraft ctl token"],
  [
    /^postgresql\.(authentication\.\w+|pgpass|use_unix_socket\w*)/,
    "pgraft uses its own socket and its own replication roles",
  ],
  [
    /^postgresql\.(callbacks\.\w+|pre_promote|before_stop)/,
    "the only hook is postgresql.on_role_change, which takes different arguments",
  ],
  [
    /^(check_timeline|postgresql\.(use_pg_rewind|use_slots|remove_data\w+|create_replica\w+|basebackup|pg_clonecluster))/,
    "pgraft chooses between streaming, rewinding and cloning automatically",
  ],
  [/^postgresql\.(config_dir|custom_conf)/, "PostgreSQL reads its configuration files from the data directory"],
  [/^postgresql\.recovery_conf\.\w+/, "standbys always use streaming replication, with no apply delay"],
  [/^(slots|permanent_\w*slots)\.\w+/, "user-defined slots are not preserved after a failover"],
  [/^tags\.[^.]+/, "tags are set in the running cluster: pgraft ctl node tags"],
  [/^bootstrap\.\w+/, "for a new database see postgresql.initdb_options, first_user and first_program"],
  [/^log\.\w+/, "pgraft logs to standard error or to log.file"],
  [/^(standby_cluster|citus)/, "this type of cluster is not supported"],
];

function noteOn(key: string): string {
  for (const [pattern, why] of UNSUPPORTED) {
    const match = pattern.exec(key);
    if (match) return `${match[0]}: ${why}`;
  }
  return `${key}: pgraft has no equivalent`;
}

/** Always enables synchronous replication. If Patroni ran without it, a note tells the operator about the change. */
function importSynchronousMode(keys: PatroniKeys): Imported {
  const mode = keys.get("synchronous_mode");
  const isOn = isPatroniTrue(mode) || mode === "quorum";
  const isStrict = isOn && isPatroniTrue(keys.get("synchronous_mode_strict"));
  return {
    settings: { "cluster.synchronous_mode": isStrict ? "strict" : "quorum" },
    notes: isOn ? [] : [
      "asynchronous commits: with pgraft, commits wait for a standby unless you set cluster.synchronous_mode to off",
    ],
  };
}

/** Translates Patroni's own settings, without PostgreSQL's parameters and pg_hba rules. */
export function importPatroniNode(keys: PatroniKeys): Imported {
  const settings: MutableSettings = {};
  const notes = new Set<string>();
  for (const [key, text] of keys) {
    const equivalent = EQUIVALENTS.get(key);
    if (equivalent) settings[equivalent.name] = equivalent.convert?.(text) ?? text;
    else if (!TRANSLATED_SEPARATELY.test(key)) notes.add(noteOn(key));
  }
  if (WILDCARD_OR_LIST.test(keys.get("postgresql.listen") ?? "")) {
    notes.add(
      "several addresses in postgresql.listen: PostgreSQL listens on all IPv4 addresses unless you specify one",
    );
  }
  return mergeImported(importSynchronousMode(keys), { settings, notes: [...notes] });
}

/** Translates a patroni.yml. Its `bootstrap.dcs` stands for the dynamic settings. */
export function importPatroni(file: PatroniKeys): Imported {
  const keys = effectivePatroniKeys(file, keysBelow(file, "bootstrap.dcs"));
  return mergeImported(
    {
      settings: {},
      notes: ["changes made with patronictl edit-config: they are not in this file, but pgraft adopt imports them"],
    },
    importPatroniNode(keys),
    importParameters(keysBelow(keys, "postgresql.parameters")),
    importHba(
      keys.get("postgresql.pg_hba") ?? keys.get("bootstrap.pg_hba") ?? "",
      keys.get("postgresql.pg_ident") ?? "",
    ),
  );
}
