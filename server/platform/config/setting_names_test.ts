// Tests the names of settings. A full name is `section.key`. An alias is a name from one of the programs that pgraft
// replaces, and some aliases are a bare key that is valid in any section.

import { assert, assertEquals, assertGreater, assertNotMatch } from "@std/assert";
import { suggestSettingName } from "./mistyped_names.ts";
import { ALL_SETTING_NAMES, KNOWN_SETTINGS, lookUpSettingName, nameOfVariable } from "./setting_names.ts";

/**
 * Describes what a key in a section resolves to: a setting (or its host or port), `section:key` for a free-form key
 * such as a PostgreSQL parameter, "inert" for a name that is accepted but ignored, or "unknown".
 */
function targetOf(key: string, { section = "" } = {}): string {
  const target = lookUpSettingName(section ? `${section}.${key}` : key, key);
  if (target === null) return "unknown";
  if (target.kind === "inert") return "inert";
  if (target.kind === "free") return `${target.section.name}:${target.key}`;
  const part = target.part === "whole" ? "" : ` ${target.part}`;
  return target.setting.name + part;
}

/** The same as `targetOf()`, for the name that nameOfVariable() gives an environment variable. */
function targetOfVariable(variable: string): string {
  const name = nameOfVariable(variable);
  return name ? targetOf(name) : "unknown";
}

function duplicatesIn(names: string[]): string[] {
  return names.filter((name, index) => names.indexOf(name) !== index);
}

Deno.test("no two settings share a name, an alias, a flag or a variable", () => {
  assertEquals(duplicatesIn(ALL_SETTING_NAMES.map(([name]) => name)), []);
  assertEquals(duplicatesIn(KNOWN_SETTINGS.map(({ flag }) => flag)), []);
  assertEquals(duplicatesIn(KNOWN_SETTINGS.map(({ variable }) => variable)), []);
});

Deno.test("every default is valid and in canonical form", () => {
  for (const { name, definition } of KNOWN_SETTINGS) {
    if (definition.default === undefined) continue;
    const parsed = definition.type.parse(definition.default);

    assert(parsed.ok, `the default of ${name} must be allowed`);
    assertEquals(definition.type.format(parsed.value), definition.default, name);
  }
});

Deno.test("every setting's help is one line without a final period", () => {
  for (const { name, definition } of KNOWN_SETTINGS) {
    assertGreater(definition.help.length, 10, `${name} needs more than a placeholder`);
    assertNotMatch(definition.help, /\n|\.$/, name);
  }
});

Deno.test("only node.id is required", () => {
  const required = KNOWN_SETTINGS.filter(({ definition }) =>
    definition.default === undefined && definition.derived === undefined
  );

  assertEquals(required.map(({ name }) => name), ["node.id"]);
});

Deno.test("a setting's flag and environment variable are derived from its section and key", () => {
  const setting = KNOWN_SETTINGS.find(({ name }) => name === "postgresql.data_dir");

  assertEquals(setting?.flag, "--postgresql-data-dir");
  assertEquals(setting?.variable, "PGRAFT_POSTGRESQL_DATA_DIR");
});

Deno.test("lookUpSettingName() resolves a setting's own name", () => {
  assertEquals(targetOf("listen", { section: "raft" }), "raft.listen");
});

Deno.test("lookUpSettingName() resolves an alias outside any section", () => {
  assertEquals(targetOf("raft_node_id"), "node.id");
  assertEquals(targetOf("raft_peer_addresses"), "cluster.members");
});

Deno.test("lookUpSettingName() resolves an alias inside a section", () => {
  assertEquals(targetOf("node_id", { section: "cluster" }), "node.id");
  assertEquals(targetOf("data_directory", { section: "cluster" }), "postgresql.data_dir");
  assertEquals(targetOf("log_level", { section: "cluster" }), "log.level");
  assertEquals(targetOf("data_dir", { section: "cluster" }), "node.data_dir");
  assertEquals(targetOf("raft_heartbeat_interval", { section: "global" }), "raft.heartbeat_interval");
});

Deno.test("lookUpSettingName() resolves an alias with the prefix pgraft, even among PostgreSQL's parameters", () => {
  assertEquals(targetOf("node_id", { section: "pgraft" }), "node.id");
  assertEquals(targetOf("pgraft.node_id", { section: "pgraft" }), "node.id");
  assertEquals(targetOf("heartbeat_interval", { section: "pgraft" }), "raft.heartbeat_interval");
  assertEquals(targetOf("snapshot_count", { section: "pgraft" }), "raft.snapshot_distance");
  assertEquals(targetOf("election_timeout", { section: "postgresql.parameters.pgraft" }), "raft.election_timeout");
});

Deno.test("lookUpSettingName() resolves an alias for the host or port of an address", () => {
  assertEquals(targetOf("raft_bind_address"), "raft.listen host");
  assertEquals(targetOf("http_port"), "api.listen port");
  assertEquals(targetOf("primary_port", { section: "cluster" }), "postgresql.listen port");
  assertEquals(targetOf("port", { section: "postgresql" }), "postgresql.listen port");
});

Deno.test("lookUpSettingName() resolves a PostgreSQL parameter", () => {
  assertEquals(targetOf("work_mem", { section: "postgresql.parameters" }), "postgresql.parameters:work_mem");
  assertEquals(targetOf("max_wal_senders", { section: "replication" }), "postgresql.parameters:max_wal_senders");
  assertEquals(
    targetOf("log_min_duration", { section: "postgresql.parameters.auto_explain" }),
    "postgresql.parameters:auto_explain.log_min_duration",
  );
});

Deno.test("lookUpSettingName() does not mistake the name of a pg_hba rule for an alias", () => {
  assertEquals(targetOf("node_id", { section: "postgresql.hba" }), "postgresql.hba:node_id");
});

Deno.test("lookUpSettingName() recognizes the legacy names that have no effect", () => {
  assertEquals(targetOf("postgresql_shmem_size"), "inert");
  assertEquals(targetOf("node_2_hostname"), "inert");
  assertEquals(targetOf("log_rotation_size"), "inert");
});

Deno.test("lookUpSettingName() does not guess at an inexact name", () => {
  assertEquals(targetOf("port", { section: "router" }), "unknown");
  assertEquals(targetOf("nam", { section: "node" }), "unknown");
  assertEquals(targetOf("listen"), "unknown");
});

Deno.test("lookUpSettingName() does not resolve the names of object properties", () => {
  assertEquals(targetOf("toString", { section: "node" }), "unknown");
  assertEquals(targetOf("__proto__"), "unknown");
});

Deno.test("nameOfVariable() resolves a setting's own variable", () => {
  assertEquals(targetOfVariable("PGRAFT_NODE_ID"), "node.id");
  assertEquals(targetOfVariable("PGRAFT_POSTGRESQL_DATA_DIR"), "postgresql.data_dir");
});

Deno.test("nameOfVariable() resolves the variable of a legacy name", () => {
  assertEquals(targetOfVariable("PGRAFT_HEARTBEAT_INTERVAL"), "raft.heartbeat_interval");
  assertEquals(targetOfVariable("PGRAFT_RAFT_NODE_ID"), "node.id");
  assertEquals(targetOfVariable("PGRAFT_CLUSTER_SIZE"), "inert");
});

Deno.test("nameOfVariable() resolves the variable of a PostgreSQL parameter", () => {
  assertEquals(targetOfVariable("PGRAFT_POSTGRESQL_PARAMETERS_WORK_MEM"), "postgresql.parameters:work_mem");
});

Deno.test("nameOfVariable() does not resolve an incomplete or misspelled variable", () => {
  assertEquals(targetOfVariable("PGRAFT_POSTGRESQL_PARAMETERS_"), "unknown");
  assertEquals(targetOfVariable("PGRAFT_NODE_IDD"), "unknown");
});

Deno.test("suggestSettingName() corrects a typo", () => {
  assertEquals(suggestSettingName("raft.electoin_timeout"), "raft.election_timeout");
  assertEquals(suggestSettingName("node.nam"), "node.name");
  assertEquals(suggestSettingName("rafts.listen"), "raft.listen");
  assertEquals(suggestSettingName("postgres.data_dir"), "postgresql.data_dir");
});

Deno.test("suggestSettingName() corrects a wrong or missing section", () => {
  // If several sections have the key, the one with the most similar name wins.
  assertEquals(suggestSettingName("router.listen"), "raft.listen");
  assertEquals(suggestSettingName("raft.data_dir"), "node.data_dir");
  assertEquals(suggestSettingName("members"), "cluster.members");
});

Deno.test("suggestSettingName() suggests an alias together with its setting", () => {
  assertEquals(suggestSettingName("raft_nod_id"), "raft_node_id (node.id)");
});

Deno.test("suggestSettingName() suggests nothing if no name is close", () => {
  assertEquals(suggestSettingName("cluster.something_else_altogether"), null);
});
