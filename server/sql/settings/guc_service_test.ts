/**
 * Tests the service that syncs the pgraft.* parameters in PostgreSQL's configuration files with the cluster's settings.
 * PostgreSQL and Raft are fakes. A test's first `reload()` lets the service read the files as they were at the start.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { present } from "../../../base/errors.ts";
import type { Scope } from "../../../base/mod.ts";
import type { SyncMode } from "../../../pg/cluster/mod.ts";
import { type ManualClock, manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { Ha } from "../../ha/ha.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { StatePart } from "../../platform/state/machine.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { COPIED_AT_QUERY } from "./file_settings.ts";
import { GucService } from "./guc_service.ts";

const assertWording = wordingOf(import.meta.url);

type SettingTexts = Record<string, string | null>;

interface Fixture {
  readonly settings: GucService;
  readonly clock: ManualClock;
  /** The pgraft.* lines of PostgreSQL's files, without that prefix. */
  readonly files: Map<string, string>;
  /** The changes that the service has proposed to the cluster. */
  readonly proposed: SettingTexts[];
  readonly scope: Scope;
  /** The fake cluster. `copiedAt` changes when a clone or rewind replaces the files. */
  readonly group: { mode: SyncMode; isPrimary: boolean; copiedAt: string | null };
  /** Commits a change for all nodes. */
  commit(change: SettingTexts): void;
  /** The values that the service has written for PostgreSQL to show. */
  readonly written: Map<string, string>[];
  /** Simulates pg_reload_conf(), and lets the service process it. */
  reload(): Promise<void>;
}

async function createFixture(): Promise<Fixture> {
  const clock = manualClock();
  const files = new Map<string, string>();
  const proposed: SettingTexts[] = [];
  const written: Map<string, string>[] = [];
  const group: Fixture["group"] = { mode: "quorum", isPrimary: false, copiedAt: null };
  const commit: Fixture["commit"] = (change) => {
    const all = Object.entries({ ...node.settings.shared, ...change });
    const shared = Object.fromEntries(all.flatMap(([name, text]) => text === null ? [] : [[name, text]]));
    node.settings.readShared = () => shared;
    settings.onClusterChange();
  };
  const { local: node } = await idleNode();
  node.lifecycle.enter("running");
  Object.assign(node, {
    clock,
    raft: { status: () => ({ members: [] }) },
  });
  const instance = {
    query: (sql: string) =>
      Promise.resolve(
        sql === COPIED_AT_QUERY
          ? [{ modification: group.copiedAt }]
          : [...files].map(([name, setting]) => ({ name: `pgraft.${name}`, setting })),
      ),
    files: {
      parameters: { setPlaceholders: (all: Map<string, string>) => written.push(new Map(all)) > 0 },
    },
  };
  Object.assign(node, {
    state: (part: StatePart) =>
      part !== CLUSTER ? node.machine.get(part) : {
        mode: group.mode,
        configs: [],
        phase: { kind: "open", epoch: 1 },
        grants: [{ epoch: 1, winner: { id: group.isPrimary ? 1 : 2 } }],
      },
  });
  const settings: GucService = new GucService(Ha.create(node, { instance } as unknown as LocalPostgres), (change) => {
    if (group.mode === "off" && "raft.heartbeat_interval" in change) {
      return Promise.reject(new Error("Not in this mode"));
    }
    proposed.push(change);
    return Promise.resolve(commit(change));
  });
  await settings.writeDefaults();
  const reload = async (): Promise<void> => {
    settings.takeReloadRequest();
    settings.configurationLoaded();
    clock.pass(1000);
    for (let turns = 0; turns < 20; turns++) await Promise.resolve();
  };
  return {
    scope: node.scope,
    settings,
    clock,
    files,
    proposed,
    group,
    commit,
    written,
    reload,
  };
}

/** The row that SQL shows for the parameter `pgraft.<name>`. */
function settingRow(
  { settings }: Fixture,
  name: string,
): { readonly setting: string; readonly state: string; readonly reason: string | null } {
  const view = settings.rows().find((row) => row.name === `pgraft.${name}`);
  if (!view) throw new Error(`There is no ${name}`);
  const { setting, state, reason } = view;
  return { setting, state, reason };
}

Deno.test("a reload proposes a new value to the cluster, and a reset unsets it", async () => {
  const fixture = await createFixture();
  await fixture.reload();

  fixture.files.set("trace_enabled", "on");
  await fixture.reload();
  assertEquals(settingRow(fixture, "trace_enabled").setting, "on");

  fixture.files.delete("trace_enabled");
  await fixture.reload();
  assertEquals(settingRow(fixture, "trace_enabled").setting, "off");
  assertEquals(fixture.proposed, [{ "bridge.trace": "on" }, { "bridge.trace": null }]);
  await fixture.scope.close();
});

Deno.test("a reload also proposes a value that so far only this node's configuration has", async () => {
  const fixture = await createFixture();
  await fixture.reload();

  fixture.files.set("log_level", "info");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "log.level": "info" }]);
  await fixture.scope.close();
});

Deno.test("a reset keeps a value that another node has set since", async () => {
  const fixture = await createFixture();
  await fixture.reload();

  fixture.files.set("batch_size", "77");
  await fixture.reload();

  fixture.commit({ "raft.batch_size": "88" });
  fixture.files.delete("batch_size");
  await fixture.reload();

  assertEquals(settingRow(fixture, "batch_size").setting, "88");
  await fixture.scope.close();
});

Deno.test("lines that a clone or rewind adds or removes are not proposed", async () => {
  const fixture = await createFixture();
  await fixture.reload();

  fixture.files.set("batch_size", "77");
  await fixture.reload();

  fixture.group.copiedAt = "later";
  fixture.files.delete("batch_size");
  fixture.files.set("log_level", "debug");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "raft.batch_size": "77" }]);
  await fixture.scope.close();
});

Deno.test("an invalid value is refused with the allowed range, and the old value stays", async (t) => {
  const fixture = await createFixture();
  await fixture.reload();

  fixture.files.set("batch_size", "many");
  await fixture.reload();

  const { setting, state, reason } = settingRow(fixture, "batch_size");
  assertEquals([setting, state], ["4096", "refused"]);
  await assertWording(t, present(reason, "the message"));

  fixture.files.set("batch_size", "50");
  await fixture.reload();
  assertEquals(settingRow(fixture, "batch_size"), { setting: "50", state: "applied", reason: null });
  await fixture.scope.close();
});

Deno.test("Raft's timeouts are proposed together, and only once", async () => {
  const fixture = await createFixture();
  await fixture.reload();

  fixture.files.set("heartbeat_interval", "200");
  fixture.files.set("election_timeout", "2s");
  await fixture.reload();
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "raft.heartbeat_interval": "200", "raft.election_timeout": "2s" }]);
  assertEquals(settingRow(fixture, "election_timeout").setting, "2000");
  assertEquals(settingRow(fixture, "heartbeat_interval").state, "applied");
  await fixture.scope.close();
});

Deno.test("timeouts that were in the files before the start are not proposed", async (t) => {
  const fixture = await createFixture();
  fixture.files.set("heartbeat_interval", "150");
  await fixture.reload();

  assertEquals(fixture.proposed, []);
  assertEquals(settingRow(fixture, "heartbeat_interval").setting, "250");
  await assertWording(t, present(settingRow(fixture, "heartbeat_interval").reason, "the message"));
  await fixture.scope.close();
});

Deno.test("timeouts that the cluster rejects show its reason, and do not block other values", async () => {
  const fixture = await createFixture();
  await fixture.reload();

  // In this mode, the fake cluster rejects the heartbeat interval.
  fixture.group.mode = "off";
  fixture.files.set("heartbeat_interval", "200");
  fixture.files.set("log_level", "debug");
  await fixture.reload();

  assertMatch(settingRow(fixture, "heartbeat_interval").reason ?? "", /Not in this mode/);
  assertEquals(fixture.proposed, [{ "log.level": "debug" }]);
  await fixture.scope.close();
});

Deno.test("a change from another node is applied, written for PostgreSQL, and requests one reload", async () => {
  const fixture = await createFixture();
  await fixture.reload();
  fixture.settings.takeReloadRequest();

  fixture.commit({ "raft.heartbeat_interval": "50ms", "raft.election_timeout": "500ms" });
  fixture.clock.pass(1000);
  for (let turns = 0; turns < 20; turns++) await Promise.resolve();

  assertEquals(settingRow(fixture, "heartbeat_interval").setting, "50");
  assertEquals(fixture.written.at(-1)?.get("pgraft.election_timeout"), "500");
  assertEquals(fixture.settings.takeReloadRequest(), true);
  assertEquals(fixture.settings.takeReloadRequest(), false);
  await fixture.scope.close();
});

Deno.test("is_primary follows a promotion, and its old default is not mistaken for a user's change", async () => {
  const fixture = await createFixture();
  await fixture.reload();

  fixture.group.isPrimary = true;
  await fixture.reload();
  assertEquals(settingRow(fixture, "is_primary"), { setting: "on", state: "applied", reason: null });

  fixture.files.set("is_primary", "maybe");
  await fixture.reload();
  assertEquals(settingRow(fixture, "is_primary").state, "refused");
  await fixture.scope.close();
});

Deno.test("a setting that needs a restart, is read-only or is ignored is refused with the reason", async (t) => {
  const fixture = await createFixture();
  await fixture.reload();

  for (const name of ["node_id", "cluster_size", "worker_interval"]) {
    fixture.files.set(name, "9");
  }
  await fixture.reload();

  await assertWording(t, present(settingRow(fixture, "node_id").reason, "the message"));
  assertMatch(settingRow(fixture, "cluster_size").reason ?? "", /pgraft_add_node/);
  await assertWording(t, present(settingRow(fixture, "worker_interval").reason, "the message"));
  await fixture.scope.close();
});
