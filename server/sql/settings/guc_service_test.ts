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

type Texts = Record<string, string | null>;

interface Bench {
  readonly settings: GucService;
  readonly clock: ManualClock;
  readonly files: Map<string, string>;
  readonly proposed: Texts[];
  readonly scope: Scope;
  readonly group: { mode: SyncMode; isPrimary: boolean; copiedAt: string | null };
  /** Commits a change for all nodes. */
  commit(change: Texts): void;
  readonly written: Map<string, string>[];
  /** Has the server's files read, as after a reload. */
  reload(): Promise<void>;
}

async function bench(): Promise<Bench> {
  const clock = manualClock();
  const files = new Map<string, string>();
  const proposed: Texts[] = [];
  const written: Map<string, string>[] = [];
  const group: Bench["group"] = { mode: "quorum", isPrimary: false, copiedAt: null };
  const commit: Bench["commit"] = (change) => {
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

function viewOf(
  { settings }: Bench,
  name: string,
): { readonly setting: string; readonly state: string; readonly reason: string | null } {
  const view = settings.rows().find((one) => one.name === `pgraft.${name}`);
  if (!view) throw new Error(`There is no ${name}`);
  const { setting, state, reason } = view;
  return { setting, state, reason };
}

Deno.test("a value goes to the cluster's configuration at a reload, and a reset unsets it there", async () => {
  const one = await bench();
  await one.reload();
  one.files.set("trace_enabled", "on");
  await one.reload();
  assertEquals(viewOf(one, "trace_enabled").setting, "on");
  one.files.delete("trace_enabled");
  await one.reload();
  assertEquals(viewOf(one, "trace_enabled").setting, "off");
  assertEquals(one.proposed, [{ "bridge.trace": "on" }, { "bridge.trace": null }]);
  await one.scope.close();
});

Deno.test("a value that only this node's file has goes to the cluster's configuration too", async () => {
  const one = await bench();
  await one.reload();
  one.files.set("log_level", "info");
  await one.reload();
  assertEquals(one.proposed, [{ "log.level": "info" }]);
  await one.scope.close();
});

Deno.test("a reset leaves a value that was set elsewhere since", async () => {
  const one = await bench();
  await one.reload();
  one.files.set("batch_size", "77");
  await one.reload();
  one.commit({ "raft.batch_size": "88" });
  one.files.delete("batch_size");
  await one.reload();
  assertEquals(viewOf(one, "batch_size").setting, "88");
  await one.scope.close();
});

Deno.test("the lines that a clone or a rewind brings or takes change nothing", async () => {
  const one = await bench();
  await one.reload();
  one.files.set("batch_size", "77");
  await one.reload();
  one.group.copiedAt = "later";
  one.files.delete("batch_size");
  one.files.set("log_level", "debug");
  await one.reload();
  assertEquals(one.proposed, [{ "raft.batch_size": "77" }]);
  await one.scope.close();
});

Deno.test("an invalid value is refused with what is allowed, and the old one stays", async (t) => {
  const one = await bench();
  await one.reload();
  one.files.set("batch_size", "many");
  await one.reload();
  const { setting, state, reason } = viewOf(one, "batch_size");
  assertEquals([setting, state], ["4096", "refused"]);
  await assertWording(t, present(reason, "the message"));
  one.files.set("batch_size", "50");
  await one.reload();
  assertEquals(viewOf(one, "batch_size"), { setting: "50", state: "applied", reason: null });
  await one.scope.close();
});

Deno.test("timeouts are proposed to the group once, and taken from it", async () => {
  const one = await bench();
  await one.reload();
  one.files.set("heartbeat_interval", "200");
  one.files.set("election_timeout", "2s");
  await one.reload();
  await one.reload();
  assertEquals(one.proposed, [{ "raft.heartbeat_interval": "200", "raft.election_timeout": "2s" }]);
  assertEquals(viewOf(one, "election_timeout").setting, "2000");
  assertEquals(viewOf(one, "heartbeat_interval").state, "applied");
  await one.scope.close();
});

Deno.test("timeouts that were in the files before the start are not proposed", async (t) => {
  const one = await bench();
  one.files.set("heartbeat_interval", "150");
  await one.reload();
  assertEquals(one.proposed, []);
  assertEquals(viewOf(one, "heartbeat_interval").setting, "250");
  await assertWording(t, present(viewOf(one, "heartbeat_interval").reason, "the message"));
  await one.scope.close();
});

Deno.test("timeouts that the cluster refuses stay as they are, with its reason, and hold no other value back", async () => {
  const one = await bench();
  await one.reload();
  one.group.mode = "off";
  one.files.set("heartbeat_interval", "200");
  one.files.set("log_level", "debug");
  await one.reload();
  assertMatch(viewOf(one, "heartbeat_interval").reason ?? "", /Not in this mode/);
  assertEquals(one.proposed, [{ "log.level": "debug" }]);
  await one.scope.close();
});

Deno.test("what others have set is taken over, shown by the server, and asks for one reload", async () => {
  const one = await bench();
  await one.reload();
  one.settings.takeReloadRequest();
  one.commit({ "raft.heartbeat_interval": "50ms", "raft.election_timeout": "500ms" });
  one.clock.pass(1000);
  for (let turns = 0; turns < 20; turns++) await Promise.resolve();
  assertEquals(viewOf(one, "heartbeat_interval").setting, "50");
  assertEquals(one.written.at(-1)?.get("pgraft.election_timeout"), "500");
  assertEquals(one.settings.takeReloadRequest(), true);
  assertEquals(one.settings.takeReloadRequest(), false);
  await one.scope.close();
});

Deno.test("a default from before a promotion is not taken for a request", async () => {
  const one = await bench();
  await one.reload();
  one.group.isPrimary = true;
  await one.reload();
  assertEquals(viewOf(one, "is_primary"), { setting: "on", state: "applied", reason: null });
  one.files.set("is_primary", "maybe");
  await one.reload();
  assertEquals(viewOf(one, "is_primary").state, "refused");
  await one.scope.close();
});

Deno.test("a setting that needs a restart, is read-only or is ignored is refused with the reason", async (t) => {
  const one = await bench();
  await one.reload();
  for (const name of ["node_id", "cluster_size", "worker_interval"]) {
    one.files.set(name, "9");
  }
  await one.reload();
  await assertWording(t, present(viewOf(one, "node_id").reason, "the message"));
  assertMatch(viewOf(one, "cluster_size").reason ?? "", /pgraft_add_node/);
  await assertWording(t, present(viewOf(one, "worker_interval").reason, "the message"));
  await one.scope.close();
});
