import { assert, assertEquals } from "@std/assert";
import { formatHostPort } from "../../../base/mod.ts";
import {
  configFrom,
  loadFrom,
  MINIMAL_ARGS,
  problemsFrom,
  TEST_FILE,
} from "../../../tests/kits/server/config/config_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { loadConfiguration } from "./load.ts";
import { formatOrigin } from "./sources.ts";

const assertWording = wordingOf(import.meta.url);

type Sources = Parameters<typeof loadFrom>[0];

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

Deno.test("--set keeps the trailing space of a PostgreSQL parameter", async () => {
  const config = await configFrom({ args: [...MINIMAL_ARGS, "--set", "postgresql.parameters.log_line_prefix=%m "] });
  assertEquals(config.postgresql.parameters.get("log_line_prefix"), "%m ");
});

Deno.test("loadConfiguration() parses each type of value, and records its source", async () => {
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
  assertEquals(result.sources.get("node.id"), { kind: "file", path: TEST_FILE, line: 3 });
  assertEquals(result.sources.get("api.advertise"), { kind: "default", from: "api.listen" });
});

Deno.test("loadConfiguration() defaults to synchronous replication and an API on loopback", async () => {
  const { cluster, api } = await configFrom({ args: MINIMAL_ARGS });

  assertEquals(cluster.synchronousMode, "quorum");
  assertEquals(api.listen.host, "127.0.0.1");
});

Deno.test("loadConfiguration() prefers flags to the environment, that to the file, and that to defaults", async () => {
  const files = { [TEST_FILE]: "[log]\nlevel = debug\n[node]\nname = from_file\n" };
  const env = { PGRAFT_LOG_LEVEL: "warning" };
  const table: readonly (readonly [what: string, sources: Sources, level: string, origin: string])[] = [
    ["default", {}, "info", "default"],
    ["file", { files }, "debug", `${TEST_FILE}:2`],
    ["environment", { files, env }, "warning", "env PGRAFT_LOG_LEVEL"],
    ["flag", { files, env, args: ["--log-level", "error"] }, "error", "--log-level"],
    ["set", { files, env, args: ["--set", "log.level=fatal"] }, "fatal", "--set log.level"],
    ["empty variable", { files, env: { PGRAFT_LOG_LEVEL: "" } }, "debug", `${TEST_FILE}:2`],
    ["short flag", { files, args: ["-l", "error"] }, "error", "--log-level"],
    ["flag by its older name", { files, args: ["--raft-log-level=3"] }, "error", "--raft-log-level"],
  ];

  for (const [what, sources, level, source] of table) {
    const args = [...MINIMAL_ARGS, ...sources.args ?? []];
    const result = await loadFrom({ ...sources, args });
    assert(result.ok, what);
    assertEquals(result.config.log.level, level, what);
    const origin = result.sources.get("log.level");
    assertEquals(origin === undefined ? "none" : formatOrigin(origin), source, what);
  }
});

Deno.test("loadConfiguration() ignores an invalid value that a flag overrides", async () => {
  const files = { [TEST_FILE]: "[log]\nlevel = loud\n" };
  const config = await configFrom({ files, args: [...MINIMAL_ARGS, "--log-level=error"] });

  assertEquals(config.log.level, "error");
});

Deno.test("loadConfiguration() takes its file from --config, PGRAFT_CONFIG or the default", async () => {
  const files = { [TEST_FILE]: "[node]\nname = default\n", "/a": "[node]\nname = a\n", "/b": "[node]\nname = b\n" };
  const env = { PGRAFT_CONFIG: "/b" };
  const table: readonly (readonly [sources: Sources, nodeName: string])[] = [
    [{ files }, "default"],
    [{ files, env }, "b"],
    [{ files, env, args: ["--config", "/a"] }, "a"],
    [{ files, env, args: ["-c", "/a"] }, "a"],
    [{ files, args: ["--config=/a"] }, "a"],
    [{ files: {} }, "node1"],
  ];

  for (const [sources, name] of table) {
    const args = [...MINIMAL_ARGS, ...sources.args ?? []];
    assertEquals((await configFrom({ ...sources, args })).node.name, name);
  }
});

Deno.test("loadConfiguration() derives the advertised addresses and the data directory from other settings", async () => {
  const secret = { "/etc/pgraft/secret": "" };
  const bootstrap = ["--node-id=2", "--cluster-members=1@a:7400, 2@b:7401"];
  const joining = ["--node-id=2", "--cluster-join=a:7400", "--raft-listen=10.0.0.2:7400"];
  const table:
    readonly (readonly [args: string[], [raft: string, api: string, postgresql: string, dataDir: string]])[] = [
      [bootstrap, ["b:7401", "127.0.0.1:8008", "b:5432", "/var/lib/pgraft/pg"]],
      [[...bootstrap, "--api-listen=0.0.0.0:8"], ["b:7401", "b:8", "b:5432", "/var/lib/pgraft/pg"]],
      [[...bootstrap, "--api-advertise=c:2"], ["b:7401", "c:2", "b:5432", "/var/lib/pgraft/pg"]],
      [joining, ["10.0.0.2:7400", "127.0.0.1:8008", "10.0.0.2:5432", "/var/lib/pgraft/pg"]],
      [[...joining, "--hostname=n2"], ["n2:7400", "127.0.0.1:8008", "n2:5432", "/var/lib/pgraft/pg"]],
      [[...joining, "--node-data-dir=/srv/"], ["10.0.0.2:7400", "127.0.0.1:8008", "10.0.0.2:5432", "/srv/pg"]],
      [[...joining, "--postgresql-listen=[::1]:9", "--postgresql-data-dir=/d"], [
        "10.0.0.2:7400",
        "127.0.0.1:8008",
        "[::1]:9",
        "/d",
      ]],
    ];

  for (const [args, expected] of table) {
    const { raft, api, postgresql } = await configFrom({ args, files: secret });
    const advertised = [raft.advertise, api.advertise, postgresql.advertise].map(formatHostPort);
    assertEquals([...advertised, postgresql.dataDir], expected, args.join(" "));
  }
});

Deno.test("loadConfiguration() uses the default secret file only if it exists", async () => {
  const args = MINIMAL_ARGS;
  const path = "/etc/pgraft/secret";
  assertEquals((await configFrom({ args })).cluster.secretFile, null);
  assertEquals((await configFrom({ args, files: { [path]: "" } })).cluster.secretFile, path);

  const empty = await configFrom({ args: [...args, "--cluster-secret-file="], files: { [path]: "" } });
  assertEquals(empty.cluster.secretFile, null);
});

Deno.test("loadConfiguration() treats an unreadable default secret file as existing", async () => {
  const result = await loadConfiguration({
    args: MINIMAL_ARGS,
    env: {},
    readFile: (path) =>
      path === "/etc/pgraft/secret" ? Promise.reject(new Error("Permission denied")) : Promise.resolve(null),
  });
  assertEquals(result.ok && result.config.cluster.secretFile, "/etc/pgraft/secret");
});

Deno.test("loadConfiguration() accepts the file format and setting names of the programs that pgraft replaces", async (t) => {
  const flat = [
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
  const secret = { "/etc/pgraft/secret": "" };
  const result = await loadFrom({ files: { [TEST_FILE]: flat, ...secret } });
  assert(result.ok);

  const { node, cluster, raft, postgresql, log } = result.config;
  assertEquals([node.id, node.dataDir, cluster.name], [2, "/old/raft", "old_cluster"]);
  assertEquals(cluster.members.map(({ id }) => id), [1, 2]);
  assertEquals([raft.listen, raft.advertise].map(formatHostPort), ["[::1]:7500", "[::1]:7500"]);
  assertEquals([raft.heartbeatIntervalMs, raft.electionTimeoutMs], [250, 5000]);
  assertEquals(cluster.failoverTimeoutMs, 30_000);
  assertEquals(formatHostPort(postgresql.listen), "0.0.0.0:5433");
  assertEquals(postgresql.dataDir, "/old/pg");
  assertEquals([...postgresql.parameters], [["max_wal_senders", "10"], ["wal_level", "replica"]]);
  assertEquals(log.level, "info");

  const { warnings } = await problemsFrom({ files: { [TEST_FILE]: flat } });
  await assertWording(t, warnings);
});

Deno.test("loadConfiguration() combines an address and a port from different sources by precedence", async () => {
  const files = { [TEST_FILE]: "[api]\nlisten = 127.0.0.1:9000\n" };
  const port = await configFrom({ files, args: [...MINIMAL_ARGS, "--http-port=9001"] });
  assertEquals(formatHostPort(port.api.listen), "127.0.0.1:9001");

  const flat = { [TEST_FILE]: "http_port = 9000\n" };
  const overridden = await configFrom({ files: flat, args: [...MINIMAL_ARGS, "--api-listen=[::1]:2"] });
  assertEquals(formatHostPort(overridden.api.listen), "[::1]:2");
});

Deno.test("loadConfiguration() keeps pg_hba rules and parameters in order, and lets other sources override them", async () => {
  const files = {
    [TEST_FILE]: [
      "[postgresql.hba]",
      "z = local all all peer",
      'a = host all "my ; user" 10.0.0.0/8 scram-sha-256',
      "[postgresql.parameters]",
      "work_mem = 4MB",
      "search_path = '\"$user\", public'",
    ].join("\n"),
  };
  const config = await configFrom({
    files,
    env: { PGRAFT_POSTGRESQL_PARAMETERS_WORK_MEM: "8MB" },
    args: [...MINIMAL_ARGS, "--set", "postgresql.parameters.jit=off"],
  });

  assertEquals(config.postgresql.hba, [
    { name: "z", rule: "local all all peer" },
    { name: "a", rule: 'host all "my ; user" 10.0.0.0/8 scram-sha-256' },
  ]);
  assertEquals([...config.postgresql.parameters], [
    ["work_mem", "8MB"],
    ["search_path", '"$user", public'],
    ["jit", "off"],
  ]);
});

Deno.test("loadConfiguration() defaults the router's host to the one that PostgreSQL listens on", async () => {
  const routerOf = async (...args: string[]): Promise<unknown> => {
    const result = await loadFrom({ args: [...MINIMAL_ARGS, ...args] });
    assert(result.ok);
    const { readWrite, readOnly } = result.config.router;
    return [readWrite, readOnly];
  };
  assertEquals(await routerOf("--postgresql-listen=127.0.0.1:23301"), [
    { host: "127.0.0.1", port: 7432 },
    { host: "127.0.0.1", port: 7433 },
  ]);
  assertEquals(
    await routerOf("--postgresql-listen=[::1]:5432", "--router-read-write=10.0.0.1:1", "--router-read-only="),
    [{ host: "10.0.0.1", port: 1 }, null],
  );
});

Deno.test("loadConfiguration() disables the router if PostgreSQL is not managed, and warns about ignored settings", async (t) => {
  const files = {
    [TEST_FILE]: "[postgresql]\nmanaged = false\nlisten = 127.0.0.1:7400\n[postgresql.hba]\na = local all all peer\n",
  };
  const result = await loadFrom({ files, args: [...MINIMAL_ARGS, "--router-read-only=127.0.0.1:1"] });
  assert(result.ok);
  assertEquals([result.config.router.readWrite, result.config.router.readOnly], [null, null]);

  const { warnings } = await problemsFrom({ files, args: MINIMAL_ARGS });
  await assertWording(t, warnings);

  const unmanaged = await problemsFrom({ args: [...MINIMAL_ARGS, "--postgresql-managed=false"] });
  assertEquals(unmanaged, { errors: [], warnings: [] });
});

Deno.test("the default heartbeat interval fits any election timeout", async () => {
  for (const [timeout, expectedMs] of [["100ms", 25], ["600ms", 150], ["1s", 250], ["1min", 250]] as const) {
    const { raft } = await configFrom({ args: [...MINIMAL_ARGS, "--raft-election-timeout", timeout] });
    assertEquals(raft.heartbeatIntervalMs, expectedMs, timeout);
  }
});
