/**
 * Tests the service that syncs the pgraft.* parameters in PostgreSQL's configuration files with the cluster's settings.
 * When a reload shows a changed line, the service proposes it to the cluster under the setting's own name: for example,
 * pgraft.batch_size is raft.batch_size there, and pgraft.trace_enabled is bridge.trace.
 *
 * `startFixture()` starts the service on a standby. PostgreSQL and Raft are fakes.
 *
 * @module
 */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { Ha } from "../../ha/ha.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { StatePart } from "../../platform/state/machine.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { COPIED_AT_QUERY } from "./file_settings.ts";
import { GucService } from "./guc_service.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The reason that the fake cluster gives when it rejects a proposal. */
const REJECTION = "Not in this mode";

/** Values by the cluster's names for them. Null unsets one. */
type SettingTexts = Record<string, string | null>;

/** The row that SQL shows for a parameter. */
interface SettingRow {
  readonly setting: string;
  readonly state: string;
  readonly reason: string | null;
}

interface Fakes {
  /** The pgraft.* lines of PostgreSQL's files, without that prefix. */
  readonly files: Map<string, string>;
  /** The changes that the cluster has accepted from the service. */
  readonly proposed: SettingTexts[];
  /** The values that the service has last written for PostgreSQL to show. */
  written: Map<string, string>;
  /** Changes when a clone or rewind replaces the files. */
  copiedAt: string | null;
  isPrimary: boolean;
  /** The cluster rejects every proposal that contains this setting. */
  rejectedSetting: string | null;
}

interface Fixture extends Fakes, AsyncDisposable {
  readonly service: GucService;
  /** Commits a change as another node would, and lets the service process it. */
  commitElsewhere(change: SettingTexts): Promise<void>;
  /** Simulates pg_reload_conf(), and lets the service process it. */
  reload(): Promise<void>;
  /** The row for `pgraft.<name>`. */
  row(name: string): SettingRow;
}

Deno.test("a new line is proposed to the cluster", async () => {
  await using fixture = await startFixture();

  fixture.files.set("trace_enabled", "on");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "bridge.trace": "on" }]);
  assertEquals(fixture.row("trace_enabled").setting, "on");
});

Deno.test("removing a line unsets its value in the cluster", async () => {
  await using fixture = await startFixture();
  fixture.files.set("trace_enabled", "on");
  await fixture.reload();

  fixture.files.delete("trace_enabled");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "bridge.trace": "on" }, { "bridge.trace": null }]);
  assertEquals(fixture.row("trace_enabled").setting, "off", "the default");
});

Deno.test("a new line is proposed even if this node already uses its value", async () => {
  await using fixture = await startFixture();

  // This node's own configuration has that level, but the others' might not.
  fixture.files.set("log_level", "info");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "log.level": "info" }]);
});

Deno.test("removing a line keeps a value that another node has set since", async () => {
  await using fixture = await startFixture();
  fixture.files.set("batch_size", "77");
  await fixture.reload();
  await fixture.commitElsewhere({ "raft.batch_size": "88" });

  fixture.files.delete("batch_size");
  await fixture.reload();

  assertEquals(fixture.row("batch_size").setting, "88");
});

Deno.test("lines that a clone or rewind adds or removes are not proposed", async () => {
  await using fixture = await startFixture();
  fixture.files.set("batch_size", "77");
  await fixture.reload();

  fixture.copiedAt = "later";
  fixture.files.delete("batch_size");
  fixture.files.set("log_level", "debug");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "raft.batch_size": "77" }]);
});

Deno.test("an invalid value is refused with the allowed range", async (t) => {
  await using fixture = await startFixture();

  fixture.files.set("batch_size", "many");
  await fixture.reload();

  const { setting, state, reason } = fixture.row("batch_size");
  assertEquals(state, "refused");
  assertEquals(setting, "4096", "the default stays");
  assertStringIncludes(reason ?? "", "an integer from 1 to 10000");
  await assertWording(t, present(reason, "the message"));
});

Deno.test("correcting an invalid value clears its refusal", async () => {
  await using fixture = await startFixture();
  fixture.files.set("batch_size", "many");
  await fixture.reload();

  fixture.files.set("batch_size", "50");
  await fixture.reload();

  assertEquals(fixture.row("batch_size"), { setting: "50", state: "applied", reason: null });
});

Deno.test("Raft's timeouts, which depend on each other, are applied in one proposal", async () => {
  await using fixture = await startFixture();

  fixture.files.set("heartbeat_interval", "200");
  fixture.files.set("election_timeout", "2s");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "raft.heartbeat_interval": "200", "raft.election_timeout": "2s" }]);
  assertEquals(fixture.row("election_timeout").setting, "2000", "SQL shows milliseconds");
  assertEquals(fixture.row("heartbeat_interval").state, "applied");
});

Deno.test("a second reload does not propose unchanged timeouts again", async () => {
  await using fixture = await startFixture();
  fixture.files.set("heartbeat_interval", "200");
  fixture.files.set("election_timeout", "2s");
  await fixture.reload();

  await fixture.reload();

  assertEquals(fixture.proposed.length, 1);
  assertEquals(fixture.row("heartbeat_interval").state, "applied");
});

Deno.test("a timeout that was in the files before the start is overridden by the cluster's", async (t) => {
  await using fixture = await startFixture({ heartbeat_interval: "150" });

  const { setting, reason } = fixture.row("heartbeat_interval");

  assertEquals(fixture.proposed, []);
  assertEquals(setting, "250", "the cluster's default");
  assertStringIncludes(reason ?? "", "is overridden by the cluster value 250");
  await assertWording(t, present(reason, "the message"));
});

Deno.test("a timeout that the cluster rejects shows the cluster's reason", async () => {
  await using fixture = await startFixture();
  fixture.rejectedSetting = "raft.heartbeat_interval";

  fixture.files.set("heartbeat_interval", "200");
  await fixture.reload();

  assertStringIncludes(fixture.row("heartbeat_interval").reason ?? "", REJECTION);
});

Deno.test("a timeout that the cluster rejects does not block other values of the same reload", async () => {
  await using fixture = await startFixture();
  fixture.rejectedSetting = "raft.heartbeat_interval";

  fixture.files.set("heartbeat_interval", "200");
  fixture.files.set("log_level", "debug");
  await fixture.reload();

  assertEquals(fixture.proposed, [{ "log.level": "debug" }]);
});

const FASTER_TIMEOUTS = { "raft.heartbeat_interval": "50ms", "raft.election_timeout": "500ms" };

Deno.test("a change from another node becomes visible in SQL", async () => {
  await using fixture = await startFixture();

  await fixture.commitElsewhere(FASTER_TIMEOUTS);

  assertEquals(fixture.row("heartbeat_interval").setting, "50");
  assertEquals(fixture.written.get("pgraft.election_timeout"), "500");
});

Deno.test("a change from another node requests exactly one reload of PostgreSQL", async () => {
  await using fixture = await startFixture();
  // Discard any request from the start.
  fixture.service.takeReloadRequest();

  await fixture.commitElsewhere(FASTER_TIMEOUTS);

  assertEquals(fixture.service.takeReloadRequest(), true);
  assertEquals(fixture.service.takeReloadRequest(), false);
});

Deno.test("is_primary follows a promotion, without taking its former value for a user's change", async () => {
  await using fixture = await startFixture();

  fixture.isPrimary = true;
  await fixture.reload();

  assertEquals(fixture.row("is_primary"), { setting: "on", state: "applied", reason: null });
});

Deno.test("a user's value for is_primary is refused", async () => {
  await using fixture = await startFixture();
  fixture.isPrimary = true;
  await fixture.reload();

  fixture.files.set("is_primary", "maybe");
  await fixture.reload();

  assertEquals(fixture.row("is_primary").state, "refused");
});

Deno.test("a new node_id is refused, because it needs a restart", async (t) => {
  await using fixture = await startFixture();

  fixture.files.set("node_id", "9");
  await fixture.reload();

  const reason = present(fixture.row("node_id").reason, "the message");
  assertStringIncludes(reason, "changing it requires a restart");
  await assertWording(t, reason);
});

Deno.test("a new cluster_size is refused with a pointer to pgraft_add_node()", async () => {
  await using fixture = await startFixture();

  fixture.files.set("cluster_size", "9");
  await fixture.reload();

  assertMatch(fixture.row("cluster_size").reason ?? "", /pgraft_add_node/);
});

Deno.test("a new worker_interval is refused, because there is no background worker", async (t) => {
  await using fixture = await startFixture();

  fixture.files.set("worker_interval", "9");
  await fixture.reload();

  const reason = present(fixture.row("worker_interval").reason, "the message");
  assertStringIncludes(reason, "does not run as a PostgreSQL library or background worker");
  await assertWording(t, reason);
});

/** The parts of the local PostgreSQL that the service uses. */
function fakePostgres(fakes: Fakes): LocalPostgres {
  const query = (sql: string): Promise<unknown[]> => {
    if (sql === COPIED_AT_QUERY) return Promise.resolve([{ modification: fakes.copiedAt }]);
    return Promise.resolve([...fakes.files].map(([name, setting]) => ({ name: `pgraft.${name}`, setting })));
  };
  const setPlaceholders = (values: Map<string, string>): boolean => {
    fakes.written = new Map(values);
    return true;
  };
  return { instance: { query, files: { parameters: { setPlaceholders } } } } as unknown as LocalPostgres;
}

/** The replicated state of a cluster whose primary is this node (1) or another (2). */
function fakeClusterState({ isPrimary }: Fakes): unknown {
  // An epoch is one primary's term of office, and `winner` is that primary.
  const grants = [{ epoch: 1, winner: { id: isPrimary ? 1 : 2 } }];
  return { mode: "quorum", configs: [], phase: { kind: "open", epoch: 1 }, grants };
}

/** Starts the service on a standby, and lets it read the lines that the files have at the start. */
async function startFixture(initialLines: Record<string, string> = {}): Promise<Fixture> {
  const files = new Map(Object.entries(initialLines));
  const fakes: Fakes = {
    files,
    proposed: [],
    written: new Map(),
    copiedAt: null,
    isPrimary: false,
    rejectedSetting: null,
  };
  const clock = manualClock();
  const { local: node } = await idleNode();
  node.lifecycle.enter("running");
  Object.assign(node, {
    clock,
    raft: { status: () => ({ members: [] }) },
    state: (part: StatePart) => part === CLUSTER ? fakeClusterState(fakes) : node.machine.get(part),
  });

  function commit(change: SettingTexts): void {
    const all = Object.entries({ ...node.settings.shared, ...change });
    const shared = Object.fromEntries(all.flatMap(([name, text]) => text === null ? [] : [[name, text]]));
    node.settings.readShared = () => shared;
    service.onClusterChange();
  }
  function propose(change: SettingTexts): Promise<void> {
    if (fakes.rejectedSetting && fakes.rejectedSetting in change) return Promise.reject(new Error(REJECTION));
    fakes.proposed.push(change);
    commit(change);
    return Promise.resolve();
  }
  /** Fires the service's timer, and lets the promises of the fakes resolve. Both numbers are merely large enough. */
  async function settle(): Promise<void> {
    clock.pass(1000);
    for (let turn = 0; turn < 20; turn++) await Promise.resolve();
  }

  const service: GucService = new GucService(Ha.create(node, fakePostgres(fakes)), propose);
  const fixture: Fixture = Object.assign(fakes, {
    service,
    commitElsewhere(change: SettingTexts): Promise<void> {
      commit(change);
      return settle();
    },
    reload(): Promise<void> {
      service.takeReloadRequest();
      service.configurationLoaded();
      return settle();
    },
    row(name: string): SettingRow {
      const { setting, state, reason } = present(service.rows().find((row) => row.name === `pgraft.${name}`), name);
      return { setting, state, reason };
    },
    [Symbol.asyncDispose]: () => node.scope.close(),
  });
  await service.writeDefaults();
  await fixture.reload();
  return fixture;
}
