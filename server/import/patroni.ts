import { formatHostPort } from "../../base/mod.ts";
import { type Imported, mergeImported } from "./imported.ts";
import { isPatroniTrue, keysBelow, type PatroniKeys } from "./patroni_file.ts";
import { importHba, importParameters } from "./postgres_settings.ts";

/** Patroni allows `*`, several hosts and no port. A node listens on one address or on all. */
function address(port: number): (text: string) => string {
  return (text) => {
    const [, hosts = text, given = port] = /^(.*):(\d+)$/.exec(text) ?? [];
    const host = /^$|[*,]/.test(hosts)
      ? "0.0.0.0"
      : hosts.replaceAll(/[[\]]/g, "");
    return formatHostPort({ host, port: Number(given) });
  };
}

const EQUALS = new Map<string, readonly [string, ((text: string) => string)?]>([
  ["scope", ["cluster.name", (text) => text.replaceAll("/", "-")]],
  ["name", ["node.name"]],
  ["restapi.listen", ["api.listen", address(8008)]],
  ["restapi.connect_address", ["api.advertise", address(8008)]],
  ["restapi.certfile", ["api.tls_cert"]],
  ["restapi.keyfile", ["api.tls_key"]],
  ["restapi.cafile", ["api.tls_ca"]],
  ["restapi.verify_client", [
    "api.tls_verify_clients",
    (text) => String(text === "required"),
  ]],
  ["postgresql.listen", ["postgresql.listen", address(5432)]],
  ["postgresql.connect_address", ["postgresql.advertise", address(5432)]],
  ["postgresql.data_dir", ["postgresql.data_dir"]],
  ["postgresql.bin_dir", ["postgresql.bin_dir"]],
  ["postgresql.authentication.superuser.username", ["postgresql.superuser"]],
  ["maximum_lag_on_failover", ["cluster.maximum_lag_on_failover"]],
  ["log.level", [
    "log.level",
    (text) => text.toLowerCase().replace("critical", "fatal"),
  ]],
  ["log.type", ["log.format", (text) => text === "json" ? "json" : "text"]],
]);

const TRANSLATED_APART =
  /^(postgresql\.parameters\.|(postgresql|bootstrap)\.pg_hba$|synchronous_mode(_strict)?$)/;

/** The first match counts, and its text names the key in the note. */
const NO_EQUALS: readonly (readonly [RegExp, string])[] = [
  [
    /^(etcd3?|consul|zookeeper|exhibitor|kubernetes|raft|namespace|failsafe_mode)\b/,
    "the nodes keep the cluster's state themselves, and write no leader key",
  ],
  [
    /^(ttl|loop_wait|retry_timeout|(primary|master)_st\w+)/,
    "failure detection follows raft.election_timeout",
  ],
  [/^watchdog/, "a primary that is cut off cannot commit, and closes itself"],
  [
    /^(synchronous_node_count|maximum_lag_on_syncnode)/,
    "a commit waits for a majority of the copies",
  ],
  [
    /^(restapi\.(authentication|allowlist\w*)|ctl)\b/,
    "callers need a token: pgraft ctl token",
  ],
  [
    /^postgresql\.(authentication\.\w+|pgpass|use_unix_socket\w*)/,
    "pgraft uses its own socket and its own replication roles",
  ],
  [
    /^postgresql\.(callbacks\.\w+|pre_promote|before_stop)/,
    "the one hook is postgresql.on_role_change, with other arguments",
  ],
  [
    /^(check_timeline|postgresql\.(use_pg_rewind|use_slots|remove_data\w+|create_replica\w+|basebackup|pg_clonecluster))/,
    "a node follows, rewinds or clones as its data requires",
  ],
  [
    /^postgresql\.(config_dir|custom_conf)/,
    "PostgreSQL reads its files from the data directory",
  ],
  [/^postgresql\.pg_ident/, "pgraft owns pg_ident.conf"],
  [/^postgresql\.recovery_conf\.\w+/, "standbys only stream, without a delay"],
  [
    /^(slots|permanent_\w*slots)\.\w+/,
    "your own slots do not follow a failover",
  ],
  [/^tags\.[^.]+/, "tags are set in the running cluster: pgraft ctl tags"],
  [
    /^bootstrap\.\w+/,
    "for a new database see postgresql.initdb_options, first_user and first_program",
  ],
  [/^log\.\w+/, "pgraft logs to standard error or to log.file"],
  [/^(standby_cluster|citus)/, "pgraft cannot run such a cluster"],
];

function noteOn(key: string): string {
  for (const [pattern, why] of NO_EQUALS) {
    const match = pattern.exec(key);
    if (match) return `${match[0]}: ${why}`;
  }
  return `${key}: pgraft has no equal`;
}

function importMode(keys: PatroniKeys): Imported {
  const mode = keys.get("synchronous_mode");
  const isOn = isPatroniTrue(mode) || mode === "quorum";
  const isStrict = isOn && isPatroniTrue(keys.get("synchronous_mode_strict"));
  return {
    settings: { "cluster.synchronous_mode": isStrict ? "strict" : "quorum" },
    notes: isOn ? [] : [
      "asynchronous commits: a commit waits for a standby here, unless you set cluster.synchronous_mode to off",
    ],
  };
}

/** Lays a member's file over the cluster's dynamic settings, of which it can override only PostgreSQL's. */
export function effectivePatroniKeys(
  file: PatroniKeys,
  dynamic: PatroniKeys,
): PatroniKeys {
  const local = [...file].filter(([key]) =>
    !key.startsWith("bootstrap.dcs.") &&
    (key.startsWith("postgresql.") || !dynamic.has(key))
  );
  return new Map([...dynamic, ...local]);
}

/** Translates Patroni's own settings, without PostgreSQL's parameters and pg_hba rules. */
export function importPatroniNode(keys: PatroniKeys): Imported {
  const settings: Record<string, string> = {};
  const notes = new Set<string>();
  for (const [key, text] of keys) {
    const [name, rewrite = String] = EQUALS.get(key) ?? [];
    if (name !== undefined) settings[name] = rewrite(text);
    else if (!TRANSLATED_APART.test(key)) notes.add(noteOn(key));
  }
  if (/[*,]/.test(keys.get("postgresql.listen") ?? "")) {
    notes.add(
      "several addresses in postgresql.listen: PostgreSQL listens on all IPv4 addresses, unless you name one",
    );
  }
  return mergeImported(importMode(keys), { settings, notes: [...notes] });
}

/** Translates a patroni.yml. Its `bootstrap.dcs` stands for the dynamic settings. */
export function importPatroni(file: PatroniKeys): Imported {
  const keys = effectivePatroniKeys(file, keysBelow(file, "bootstrap.dcs"));
  return mergeImported(
    {
      settings: {},
      notes: [
        "what patronictl edit-config has changed: it is not in the file, and pgraft adopt reads it",
      ],
    },
    importPatroniNode(keys),
    importParameters(keysBelow(keys, "postgresql.parameters")),
    importHba(
      keys.get("postgresql.pg_hba") ?? keys.get("bootstrap.pg_hba") ?? "",
    ),
  );
}
