import { assert, assertEquals } from "@std/assert";
import { suggestSettingName } from "./mistyped_names.ts";
import { ALL_SETTING_NAMES, KNOWN_SETTINGS, lookUpSettingName, nameOfVariable } from "./setting_names.ts";

/**
 * Describes what a name resolves to: a setting (or its host or port), `section:key` for a free-form key such as a
 * PostgreSQL parameter, "inert" for a name that is accepted but ignored, or "unknown".
 */
function targetOf(name: string, key = name): string {
  const target = lookUpSettingName(name, key);
  if (target === null) return "unknown";
  if (target.kind === "inert") return "inert";
  if (target.kind === "free") return `${target.section.name}:${target.key}`;
  const part = target.part === "whole" ? "" : ` ${target.part}`;
  return target.setting.name + part;
}

Deno.test("no two settings share a name, a flag, a variable or an alias", () => {
  const names = ALL_SETTING_NAMES.map(([name]) => name);
  const repeated = names.filter((name, index) => names.indexOf(name) !== index);

  assertEquals(repeated, []);
  for (const property of ["flag", "variable"] as const) {
    assertEquals(new Set(KNOWN_SETTINGS.map((known) => known[property])).size, KNOWN_SETTINGS.length);
  }
});

Deno.test("every default is valid and in canonical form", () => {
  for (const { name, definition } of KNOWN_SETTINGS) {
    if (definition.default === undefined) continue;
    const parsed = definition.type.parse(definition.default);
    assert(parsed.ok, `the default of ${name} must be allowed`);
    assertEquals(definition.type.format(parsed.value), definition.default, name);
  }
});

Deno.test("every setting has one line of help, and only node.id is required", () => {
  for (const { name, definition } of KNOWN_SETTINGS) {
    assert(definition.help.length > 10 && !/\n|\.$/.test(definition.help), `help of ${name}`);
    const isRequired = definition.default === undefined && definition.derived === undefined;
    assertEquals(isRequired, name === "node.id", name);
  }
});

Deno.test("a setting's flag and environment variable are derived from its section and key", () => {
  const setting = KNOWN_SETTINGS.find(({ name }) => name === "postgresql.data_dir");

  assertEquals(setting?.flag, "--postgresql-data-dir");
  assertEquals(setting?.variable, "PGRAFT_POSTGRESQL_DATA_DIR");
});

Deno.test("lookUpSettingName() resolves names and aliases", () => {
  const table: readonly (readonly [name: string, key: string, expected: string])[] = [
    ["raft.listen", "listen", "raft.listen"],
    ["raft_node_id", "raft_node_id", "node.id"],
    ["cluster.node_id", "node_id", "node.id"],
    ["pgraft.node_id", "node_id", "node.id"],
    ["pgraft.pgraft.node_id", "pgraft.node_id", "node.id"],
    ["cluster.primary_port", "primary_port", "postgresql.listen port"],
    ["cluster.data_directory", "data_directory", "postgresql.data_dir"],
    ["cluster.log_level", "log_level", "log.level"],
    ["cluster.data_dir", "data_dir", "node.data_dir"],
    ["replication.max_wal_senders", "max_wal_senders", "postgresql.parameters:max_wal_senders"],
    ["global.raft_heartbeat_interval", "raft_heartbeat_interval", "raft.heartbeat_interval"],
    ["pgraft.heartbeat_interval", "heartbeat_interval", "raft.heartbeat_interval"],
    ["pgraft.snapshot_count", "snapshot_count", "raft.snapshot_distance"],
    ["raft_peer_addresses", "raft_peer_addresses", "cluster.members"],
    ["raft_bind_address", "raft_bind_address", "raft.listen host"],
    ["http_port", "http_port", "api.listen port"],
    ["postgresql.port", "port", "postgresql.listen port"],
    ["postgresql.parameters.work_mem", "work_mem", "postgresql.parameters:work_mem"],
    [
      "postgresql.parameters.auto_explain.log_min_duration",
      "log_min_duration",
      "postgresql.parameters:auto_explain.log_min_duration",
    ],
    ["postgresql.parameters.pgraft.election_timeout", "election_timeout", "raft.election_timeout"],
    ["postgresql.hba.node_id", "node_id", "postgresql.hba:node_id"],
    ["postgresql_shmem_size", "postgresql_shmem_size", "inert"],
    ["node_2_hostname", "node_2_hostname", "inert"],
    ["log_rotation_size", "log_rotation_size", "inert"],
    ["router.port", "port", "unknown"],
    ["node.nam", "nam", "unknown"],
    ["listen", "listen", "unknown"],
    ["node.toString", "toString", "unknown"],
    ["__proto__", "__proto__", "unknown"],
  ];
  for (const [name, key, expected] of table) {
    assertEquals(targetOf(name, key), expected, name);
  }
});

Deno.test("nameOfVariable() resolves the variables of settings, aliases and PostgreSQL parameters", () => {
  const table: Readonly<Record<string, string>> = {
    PGRAFT_NODE_ID: "node.id",
    PGRAFT_POSTGRESQL_DATA_DIR: "postgresql.data_dir",
    PGRAFT_HEARTBEAT_INTERVAL: "raft.heartbeat_interval",
    PGRAFT_RAFT_NODE_ID: "node.id",
    PGRAFT_CLUSTER_SIZE: "inert",
    PGRAFT_POSTGRESQL_PARAMETERS_WORK_MEM: "postgresql.parameters:work_mem",
    PGRAFT_POSTGRESQL_PARAMETERS_: "unknown",
    PGRAFT_NODE_IDD: "unknown",
  };
  for (const [variable, expected] of Object.entries(table)) {
    assertEquals(targetOf(nameOfVariable(variable) ?? "no such name"), expected, variable);
  }
});

Deno.test("suggestSettingName() suggests the closest name for a typo", () => {
  const table: readonly (readonly [string, string | null])[] = [
    ["raft.electoin_timeout", "raft.election_timeout"],
    ["node.nam", "node.name"],
    ["rafts.listen", "raft.listen"],
    ["router.listen", "raft.listen"],
    ["raft.data_dir", "node.data_dir"],
    ["postgres.data_dir", "postgresql.data_dir"],
    ["members", "cluster.members"],
    ["raft_nod_id", "raft_node_id (node.id)"],
    ["cluster.something_else_altogether", null],
  ];
  for (const [name, nearest] of table) {
    assertEquals(suggestSettingName(name), nearest, name);
  }
});
