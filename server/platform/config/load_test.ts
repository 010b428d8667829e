// Tests how a valid configuration is assembled from flags, environment variables, a file and defaults. All files are in
// memory, and `TEST_FILE` is the default one. `MINIMAL_ARGS` configure node 1 as the only member of its cluster.
// `loadFrom()` calls loadConfiguration(). `configFrom()` returns only its configuration, and `problemsFrom()` only its
// errors and warnings.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { formatHostPort } from "../../../base/mod.ts";
import {
  configFrom,
  loadFrom,
  MINIMAL_ARGS,
  problemsFrom,
  TEST_FILE,
  type TestSources,
} from "../../../tests/kits/server/config/config_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { loadConfiguration } from "./load.ts";
import { formatOrigin } from "./sources.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const DEFAULT_SECRET_FILE = "/etc/pgraft/secret";
const WITH_SECRET_FILE = { [DEFAULT_SECRET_FILE]: "" };

/** Adds `MINIMAL_ARGS` to the sources. */
function minimal(sources: TestSources = {}): TestSources {
  return { ...sources, args: [...MINIMAL_ARGS, ...sources.args ?? []] };
}

const SAMPLE = `
[node]
id = 1                        ; 1..1000
[cluster]
members = 1@10.0.0.1:7400, 2@10.0.0.2:7400   ; the members that bootstrap it
join =                        ; or the peers of a running cluster to join
secret_file = /etc/pgraft/secret
[raft]
election_timeout = 2000
max_entry_size = 2MB
[api]
advertise =                   ; the listen address when empty
metrics_need_token = true
`;

Deno.test("loadConfiguration() parses each type of value", async () => {
  const result = await loadFrom({ files: { [TEST_FILE]: SAMPLE } });

  assert(result.ok);
  const { cluster, raft, api } = result.config;
  assertEquals(cluster.members, [
    { id: 1, address: { host: "10.0.0.1", port: 7400 } },
    { id: 2, address: { host: "10.0.0.2", port: 7400 } },
  ]);
  assertEquals(cluster.join, []);
  assertEquals(raft.electionTimeoutMs, 2000);
  assertEquals(raft.maxEntrySizeBytes, 2 * 1024 * 1024);
  assertEquals(api.metricsNeedToken, true);
  assertEquals(result.warnings, []);
});

Deno.test("loadConfiguration() records where each value comes from", async () => {
  const result = await loadFrom({ files: { [TEST_FILE]: SAMPLE } });

  assert(result.ok);
  // `SAMPLE` begins with an empty line.
  assertEquals(result.sources.get("node.id"), { kind: "file", path: TEST_FILE, line: 3 });
  assertEquals(result.sources.get("api.advertise"), { kind: "default", from: "api.listen" });
});

// Precedence

const DEBUG_IN_FILE = { [TEST_FILE]: "[log]\nlevel = debug\n[node]\nname = from_file\n" };
const WARNING_IN_ENV = { PGRAFT_LOG_LEVEL: "warning" };

/** The log level that wins, and where it was set. */
async function logLevelFrom(sources: TestSources): Promise<{ level: string; origin: string }> {
  const result = await loadFrom(minimal(sources));
  assert(result.ok);
  const origin = result.sources.get("log.level");
  assert(origin);
  return { level: result.config.log.level, origin: formatOrigin(origin) };
}

Deno.test("a setting that no source has takes its default", async () => {
  const logLevel = await logLevelFrom({});

  assertEquals(logLevel, { level: "info", origin: "default" });
});

Deno.test("the file overrides a default", async () => {
  const logLevel = await logLevelFrom({ files: DEBUG_IN_FILE });

  assertEquals(logLevel, { level: "debug", origin: `${TEST_FILE}:2` });
});

Deno.test("a variable overrides the file", async () => {
  const logLevel = await logLevelFrom({ files: DEBUG_IN_FILE, env: WARNING_IN_ENV });

  assertEquals(logLevel, { level: "warning", origin: "env PGRAFT_LOG_LEVEL" });
});

Deno.test("an empty variable does not override the file", async () => {
  const logLevel = await logLevelFrom({ files: DEBUG_IN_FILE, env: { PGRAFT_LOG_LEVEL: "" } });

  assertEquals(logLevel, { level: "debug", origin: `${TEST_FILE}:2` });
});

Deno.test("a flag overrides a variable", async () => {
  const logLevel = await logLevelFrom({ files: DEBUG_IN_FILE, env: WARNING_IN_ENV, args: ["--log-level", "error"] });

  assertEquals(logLevel, { level: "error", origin: "--log-level" });
});

Deno.test("--set overrides a variable", async () => {
  const logLevel = await logLevelFrom({
    files: DEBUG_IN_FILE,
    env: WARNING_IN_ENV,
    args: ["--set", "log.level=fatal"],
  });

  assertEquals(logLevel, { level: "fatal", origin: "--set log.level" });
});

Deno.test("a short flag counts as its long form", async () => {
  const logLevel = await logLevelFrom({ files: DEBUG_IN_FILE, args: ["-l", "error"] });

  assertEquals(logLevel, { level: "error", origin: "--log-level" });
});

Deno.test("a legacy flag with a numeric level overrides the file", async () => {
  // The levels 0 to 3 are debug, info, warning and error.
  const logLevel = await logLevelFrom({ files: DEBUG_IN_FILE, args: ["--raft-log-level=3"] });

  assertEquals(logLevel, { level: "error", origin: "--raft-log-level" });
});

Deno.test("an invalid value is ignored if a flag overrides it", async () => {
  const files = { [TEST_FILE]: "[log]\nlevel = loud\n" };

  const { log } = await configFrom(minimal({ files, args: ["--log-level=error"] }));

  assertEquals(log.level, "error");
});

Deno.test("a flag for a port overrides only the port of the file's address", async () => {
  const files = { [TEST_FILE]: "[api]\nlisten = 127.0.0.1:9000\n" };

  const { api } = await configFrom(minimal({ files, args: ["--http-port=9001"] }));

  assertEquals(formatHostPort(api.listen), "127.0.0.1:9001");
});

Deno.test("a flag for an address overrides the file's port", async () => {
  const files = { [TEST_FILE]: "http_port = 9000\n" };

  const { api } = await configFrom(minimal({ files, args: ["--api-listen=[::1]:2"] }));

  assertEquals(formatHostPort(api.listen), "[::1]:2");
});

// The choice of the file

/** Loads with three files to choose from. Each sets a node name that tells which was read. */
async function chosenFile(sources: TestSources): Promise<string> {
  const files = { [TEST_FILE]: "[node]\nname = default\n", "/a": "[node]\nname = a\n", "/b": "[node]\nname = b\n" };
  const { node } = await configFrom(minimal({ ...sources, files }));
  return node.name;
}

Deno.test("the default file is read if no other is named", async () => {
  assertEquals(await chosenFile({}), "default");
});

Deno.test("PGRAFT_CONFIG or --config names another file", async () => {
  assertEquals(await chosenFile({ env: { PGRAFT_CONFIG: "/b" } }), "b");
  assertEquals(await chosenFile({ args: ["--config=/a"] }), "a");
});

Deno.test("--config overrides PGRAFT_CONFIG", async () => {
  const env = { PGRAFT_CONFIG: "/b" };

  assertEquals(await chosenFile({ env, args: ["--config", "/a"] }), "a");
  assertEquals(await chosenFile({ env, args: ["-c", "/a"] }), "a");
});

Deno.test("the default file may be missing", async () => {
  const { node } = await configFrom(minimal({ files: {} }));

  // The default name is made from the node's ID.
  assertEquals(node.name, "node1");
});

// Defaults

Deno.test("replication is synchronous by default", async () => {
  const { cluster } = await configFrom(minimal());

  assertEquals(cluster.synchronousMode, "quorum");
});

Deno.test("the API listens on loopback by default", async () => {
  const { api } = await configFrom(minimal());

  assertEquals(api.listen.host, "127.0.0.1");
});

Deno.test("the default heartbeat interval is a quarter of the election timeout, but at most 250 ms", async () => {
  for (const [timeout, expectedMs] of [["100ms", 25], ["600ms", 150], ["1s", 250], ["1min", 250]] as const) {
    const { raft } = await configFrom(minimal({ args: ["--raft-election-timeout", timeout] }));

    assertEquals(raft.heartbeatIntervalMs, expectedMs, timeout);
  }
});

const INITIAL_MEMBER = ["--node-id=2", "--cluster-members=1@a:7400, 2@b:7401"];
const JOINING_NODE = ["--node-id=2", "--cluster-join=a:7400", "--raft-listen=10.0.0.2:7400"];

/** The three addresses that a node advertises, and PostgreSQL's data directory. */
async function derivedFrom(args: string[]): Promise<Record<string, string>> {
  const { raft, api, postgresql } = await configFrom({ args, files: WITH_SECRET_FILE });
  return {
    raft: formatHostPort(raft.advertise),
    api: formatHostPort(api.advertise),
    postgresql: formatHostPort(postgresql.advertise),
    dataDir: postgresql.dataDir,
  };
}

// By default, the API listens on loopback, and PostgreSQL advertises Raft's host with port 5432.
const DEFAULTS = { api: "127.0.0.1:8008", dataDir: "/var/lib/pgraft/pg" };
const OF_INITIAL_MEMBER = { ...DEFAULTS, raft: "b:7401", postgresql: "b:5432" };
const OF_JOINING_NODE = { ...DEFAULTS, raft: "10.0.0.2:7400", postgresql: "10.0.0.2:5432" };

Deno.test("an initial member advertises the host of its entry in cluster.members", async () => {
  const derived = await derivedFrom(INITIAL_MEMBER);

  assertEquals(derived, OF_INITIAL_MEMBER);
});

Deno.test("an API on the wildcard address advertises Raft's host", async () => {
  const derived = await derivedFrom([...INITIAL_MEMBER, "--api-listen=0.0.0.0:8"]);

  assertEquals(derived, { ...OF_INITIAL_MEMBER, api: "b:8" });
});

Deno.test("api.advertise affects only the API", async () => {
  const derived = await derivedFrom([...INITIAL_MEMBER, "--api-advertise=c:2"]);

  assertEquals(derived, { ...OF_INITIAL_MEMBER, api: "c:2" });
});

Deno.test("a joining node advertises the host that Raft listens on", async () => {
  const derived = await derivedFrom(JOINING_NODE);

  assertEquals(derived, OF_JOINING_NODE);
});

Deno.test("--hostname sets the host that Raft and PostgreSQL advertise", async () => {
  const derived = await derivedFrom([...JOINING_NODE, "--hostname=n2"]);

  assertEquals(derived, { ...OF_JOINING_NODE, raft: "n2:7400", postgresql: "n2:5432" });
});

Deno.test("PostgreSQL's data directory is inside the node's by default", async () => {
  const derived = await derivedFrom([...JOINING_NODE, "--node-data-dir=/srv/"]);

  assertEquals(derived, { ...OF_JOINING_NODE, dataDir: "/srv/pg" });
});

Deno.test("PostgreSQL's own settings override what would be derived", async () => {
  const derived = await derivedFrom([...JOINING_NODE, "--postgresql-listen=[::1]:9", "--postgresql-data-dir=/d"]);

  assertEquals(derived, { ...OF_JOINING_NODE, postgresql: "[::1]:9", dataDir: "/d" });
});

Deno.test("the default secret file is used only if it exists", async () => {
  const withoutFile = await configFrom(minimal());
  const withFile = await configFrom(minimal({ files: WITH_SECRET_FILE }));

  assertEquals(withoutFile.cluster.secretFile, null);
  assertEquals(withFile.cluster.secretFile, DEFAULT_SECRET_FILE);
});

Deno.test("an empty cluster.secret_file turns the default secret file off", async () => {
  const { cluster } = await configFrom(minimal({ args: ["--cluster-secret-file="], files: WITH_SECRET_FILE }));

  assertEquals(cluster.secretFile, null);
});

Deno.test("an unreadable default secret file counts as existing", async () => {
  const readFile = (path: string): Promise<null> =>
    path === DEFAULT_SECRET_FILE ? Promise.reject(new Error("Permission denied")) : Promise.resolve(null);

  const result = await loadConfiguration({ args: MINIMAL_ARGS, env: {}, readFile });

  assert(result.ok);
  assertEquals(result.config.cluster.secretFile, DEFAULT_SECRET_FILE);
});

// The formats of the programs that pgraft replaces

const LEGACY_FILE = [
  "raft_node_id = 2",
  "raft_cluster_id = old_cluster",
  "raft_data_dir = /old/raft",
  "raft_log_level = notice",
  "raft_port = 7500",
  "raft_bind_address = [::1]",
  "raft_peer_addresses = [::1]:7402, [::1]:7500",
  "pgraft.heartbeat_interval = 250",
  "postgresql_shmem_key = 12345",
  "[cluster]",
  "primary_port = 5433",
  "data_directory = /old/pg",
  "replica_ports = 5434,5435",
  "failover_timeout_ms = 30000",
  "[replication]",
  "max_wal_senders = 10",
  "wal_level = replica",
  "[postgresql.parameters]",
  "pgraft.election_timeout = 5000",
].join("\n");

Deno.test("the settings of a legacy file are mapped to their current names", async () => {
  const { node, cluster, raft, postgresql, log } = await configFrom({
    files: { [TEST_FILE]: LEGACY_FILE, ...WITH_SECRET_FILE },
  });

  assertEquals(node.id, 2);
  assertEquals(node.dataDir, "/old/raft");
  assertEquals(cluster.name, "old_cluster");
  // Peers without IDs are numbered by position.
  assertEquals(cluster.members.map(({ id }) => id), [1, 2]);
  assertEquals(cluster.failoverTimeoutMs, 30_000);
  assertEquals(formatHostPort(raft.listen), "[::1]:7500");
  assertEquals(formatHostPort(raft.advertise), "[::1]:7500");
  assertEquals(raft.heartbeatIntervalMs, 250);
  assertEquals(raft.electionTimeoutMs, 5000);
  assertEquals(formatHostPort(postgresql.listen), "0.0.0.0:5433");
  assertEquals(postgresql.dataDir, "/old/pg");
  assertEquals([...postgresql.parameters], [["max_wal_senders", "10"], ["wal_level", "replica"]]);
  assertEquals(log.level, "info"); // The synonym of "notice".
});

Deno.test("the settings of a legacy file that have no effect cause warnings", async (t) => {
  const { warnings } = await problemsFrom({ files: { [TEST_FILE]: LEGACY_FILE } });

  assertStringIncludes(warnings.join(), "postgresql_shmem_key has no effect");
  assertStringIncludes(warnings.join(), "cluster.replica_ports has no effect");
  await assertWording(t, warnings);
});

// PostgreSQL and the connection router

const POSTGRESQL_FILE = {
  [TEST_FILE]: [
    "[postgresql.hba]",
    "z = local all all peer",
    'a = host all "my ; user" 10.0.0.0/8 scram-sha-256',
    "[postgresql.parameters]",
    "work_mem = 4MB",
    "search_path = '\"$user\", public'",
  ].join("\n"),
};

Deno.test("pg_hba rules keep the order of the file", async () => {
  const { postgresql } = await configFrom(minimal({ files: POSTGRESQL_FILE }));

  assertEquals(postgresql.hba, [
    { name: "z", rule: "local all all peer" },
    { name: "a", rule: 'host all "my ; user" 10.0.0.0/8 scram-sha-256' },
  ]);
});

Deno.test("PostgreSQL parameters from all sources are merged in the order of the file", async () => {
  const env = { PGRAFT_POSTGRESQL_PARAMETERS_WORK_MEM: "8MB" };
  const args = ["--set", "postgresql.parameters.jit=off"];

  const { postgresql } = await configFrom(minimal({ files: POSTGRESQL_FILE, env, args }));

  assertEquals([...postgresql.parameters], [["work_mem", "8MB"], ["search_path", '"$user", public'], ["jit", "off"]]);
});

Deno.test("--set keeps the trailing space of a PostgreSQL parameter", async () => {
  const { postgresql } = await configFrom(minimal({ args: ["--set", "postgresql.parameters.log_line_prefix=%m "] }));

  assertEquals(postgresql.parameters.get("log_line_prefix"), "%m ");
});

Deno.test("the router listens on PostgreSQL's host by default", async () => {
  const { router } = await configFrom(minimal({ args: ["--postgresql-listen=127.0.0.1:23301"] }));

  // The ports are the router's defaults, whatever PostgreSQL's port is.
  assertEquals(router.readWrite, { host: "127.0.0.1", port: 7432 });
  assertEquals(router.readOnly, { host: "127.0.0.1", port: 7433 });
});

Deno.test("the router's own settings override PostgreSQL's host", async () => {
  const args = ["--postgresql-listen=[::1]:5432", "--router-read-write=10.0.0.1:1", "--router-read-only="];

  const { router } = await configFrom(minimal({ args }));

  assertEquals(router.readWrite, { host: "10.0.0.1", port: 1 });
  assertEquals(router.readOnly, null);
});

const UNMANAGED_FILE = {
  [TEST_FILE]: "[postgresql]\nmanaged = false\nlisten = 127.0.0.1:7400\n[postgresql.hba]\na = local all all peer\n",
};

Deno.test("postgresql.managed = false disables the router", async () => {
  const { router } = await configFrom(minimal({ files: UNMANAGED_FILE, args: ["--router-read-only=127.0.0.1:1"] }));

  assertEquals(router.readWrite, null);
  assertEquals(router.readOnly, null);
});

Deno.test("postgresql.managed = false causes a warning about the settings that it disables", async (t) => {
  const { warnings } = await problemsFrom(minimal({ files: UNMANAGED_FILE }));

  assertStringIncludes(warnings.join(), `ignored: postgresql.listen (${TEST_FILE}:3), postgresql.hba.a`);
  await assertWording(t, warnings);
});

Deno.test("postgresql.managed = false causes no warning by itself", async () => {
  const problems = await problemsFrom(minimal({ args: ["--postgresql-managed=false"] }));

  assertEquals(problems, { errors: [], warnings: [] });
});
