/**
 * Tests the coordinator of `pgraft adopt`, which takes over a Patroni cluster, a local server or a remote one. The
 * members are fakes that record each step as "step member", such as "pausePatroni b". The step `decide` is the point of
 * no return: before it an adoption rolls back, and after it never.
 *
 * Members a, b and c have IDs 1 to 3, and the command runs on a. Under Patroni, b is the primary. A "draft" is the
 * result of the preflight checks: a plan, and the "blockers" that keep it from running. A remote source is migrated by
 * streaming to standbys, which a "cutover" then promotes.
 *
 * `assertWording()` compares a text with its snapshot in tests/wording/snapshots. The fakes follow the tests.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import * as v from "valibot";
import { wordingOf } from "../../tests/wording/mod.ts";
import { ADOPT } from "../../tests/wording/patterns/adopt.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import { Attempt } from "./coordinator/attempt.ts";
import { cutOver, cutOverAt } from "./coordinator/cut_over.ts";
import { PROCEDURES } from "./coordinator/procedures.ts";
import { formatDraft } from "./draft_text.ts";
import { type AdoptedServerFacts, type SourceReport, STEP_MESSAGES } from "./messages.ts";
import { type AdoptionDraft, draftAdoption } from "./plan.ts";
import type { RunMemberStep } from "./transport.ts";

/** What an error says if the rollback has succeeded. */
const SOURCE_RESTORED = "as before";
const POINT_OF_NO_RETURN = "decide b";

const assertWording = wordingOf(import.meta.url);

/** Where every server stops. The values are arbitrary. */
const SHUTDOWN_CHECKPOINT = { systemId: "7", timeline: 3, checkpointLsn: 4096 };

type Overrides = Partial<Omit<SourceReport, "server">> & { readonly server?: Partial<AdoptedServerFacts> };

interface Scenario {
  /** The default is Patroni. */
  readonly source?: keyof typeof SOURCES;
  /** Sees each call, such as `pausePatroni b`, and may throw. */
  readonly onCall?: (call: string) => void;
  /** What each member reports about its server. The command runs on member a. */
  readonly reports?: Readonly<Record<string, Overrides>>;
  /** The settings that the operator passes on the command line. */
  readonly settings?: SettingTexts;
  /** The names that the operator passes to --accept. */
  readonly accepted?: readonly string[];
  readonly signal?: AbortSignal;
}

/** Runs a whole adoption. Returns the steps that it called, and its error or "". */
async function runAdoption(scenario: Scenario): Promise<{ calls: string[]; error: string }> {
  const { attempt, drafted, calls } = await createAttempt(scenario);
  const error = await PROCEDURES[drafted.plan.source].adopt(attempt, drafted, null).then(() => "", String);
  return { calls, error };
}

/** A scenario in which these calls throw "lost". */
function failingAt(...failing: string[]): Scenario {
  return {
    onCall: (call) => {
      if (failing.includes(call)) throw new Error("lost");
    },
  };
}

/** A scenario in which the operator presses Ctrl-C during a call. */
function interruptedAt(interrupted: string): Scenario {
  const interrupt = new AbortController();
  return {
    signal: interrupt.signal,
    onCall: (call) => {
      if (call === interrupted) interrupt.abort();
    },
  };
}

/** The calls of a successful adoption from Patroni after the preparation, split before the point of no return. */
async function patroniCalls(): Promise<{ reversible: string[]; irreversible: string[] }> {
  const { calls, error } = await runAdoption({});
  assertEquals(error, "");
  const prepared = calls.filter((call) => !call.startsWith("prepare"));
  const at = prepared.indexOf(POINT_OF_NO_RETURN);
  assert(at > 0, calls.join());
  return { reversible: prepared.slice(0, at), irreversible: prepared.slice(at) };
}

Deno.test("Patroni is shut down everywhere before any PostgreSQL is touched", async () => {
  const { reversible } = await patroniCalls();

  assertEquals(reversible, [
    "pausePatroni b",
    "confirmPause b",
    "confirmPause a",
    "confirmPause c",
    "stopPatroni a",
    "stopPatroni c",
    "stopPatroni b",
    "stopPrimary b",
    "stopStandby a",
    "stopStandby c",
  ]);
});

for (const [event, scenarioAt] of [["a failure", failingAt], ["Ctrl-C", interruptedAt]] as const) {
  Deno.test(`${event} before the point of no return rolls back`, async () => {
    for (const call of (await patroniCalls()).reversible) {
      const { calls, error } = await runAdoption(scenarioAt(call));

      assert(calls.some((each) => each.startsWith("restore")), call);
      assert(!calls.includes(POINT_OF_NO_RETURN), call);
      assertStringIncludes(error, SOURCE_RESTORED, call);
    }
  });

  Deno.test(`${event} at or after the point of no return never rolls back`, async () => {
    for (const call of (await patroniCalls()).irreversible) {
      const { calls, error } = await runAdoption(scenarioAt(call));

      assert(!calls.some((each) => each.startsWith("restore")), call);
      assert(calls.includes(POINT_OF_NO_RETURN), call);
      assert(!error.includes(SOURCE_RESTORED), call);
    }
  });
}

Deno.test("a rollback resumes Patroni although a standby is unreachable", async () => {
  // The first failure starts the rollback, and the second occurs during it.
  const { calls } = await runAdoption(failingAt("stopPatroni c", "restorePatroni c"));

  assert(calls.includes("resumePatroni b"), calls.join());
});

Deno.test("a rollback leaves Patroni paused if the primary is unreachable", async () => {
  const { calls } = await runAdoption(failingAt("stopPatroni b", "restorePatroni b"));

  assert(!calls.includes("resumePatroni b"), calls.join());
});

for (const [role, name] of [["a standby", "c"], ["the primary", "b"]]) {
  Deno.test(`a rollback that cannot reach ${role} keeps its record for a later --undo`, async () => {
    const { calls, error } = await runAdoption(failingAt(`stopPatroni ${name}`, `restorePatroni ${name}`));

    assert(!calls.includes("removeRecord b"), calls.join());
    assertStringIncludes(error, "--undo on b");
  });
}

Deno.test("an attempt that cannot write its files only removes them, as another may be running", async () => {
  const { calls, error } = await runAdoption(failingAt("prepare b"));

  assertEquals(calls, [
    // No step restores or stops anything. The primary's record of the attempt goes last, so that --undo still works.
    "prepare b",
    "clearNodeDirectory b",
    "clearNodeDirectory a",
    "clearNodeDirectory c",
    "removeRecord a",
    "removeRecord c",
    "removeRecord b",
  ]);
  assertMatch(error, /This command did not modify the source server$/);
});

for (const step of ["stopServer", "takeOverData", "start", "awaitPrimary"]) {
  Deno.test(`a local server is restored if ${step} fails`, async () => {
    const { calls, error } = await runAdoption({ ...failingAt(`${step} a`), source: "local" });

    const rollback = ["requireAlone a", "releaseServer a", "restoreServer a", "clearNodeDirectory a", "removeRecord a"];
    assertEquals(calls.slice(-rollback.length), rollback);
    assertStringIncludes(error, SOURCE_RESTORED);
  });
}

for (const step of ["stopReplica", "takeOverData", "requireSourceDown"]) {
  Deno.test(`a cutover promotes nothing if ${step} fails`, async () => {
    const { attempt, calls } = await createAttempt({ ...failingAt(`${step} a`), source: "remote" });

    const error = await assertRejects(() => cutOverAt(attempt, SHUTDOWN_CHECKPOINT.checkpointLsn), Error);

    assertMatch(error.message, ADOPT.notPromoted);
    assertEquals(calls.at(-1), `${step} a`);
  });
}

Deno.test("a migration is not undone while its source is down, so its standbys can still be promoted", async () => {
  const sourceIsDown = failingAt("requireSource a", "removeReplica a");
  const { attempt, calls } = await createAttempt({ ...sourceIsDown, source: "remote" });

  await assertRejects(() => PROCEDURES.remote.undo(attempt), Error, "lost");

  assert(!calls.includes("decide a"), calls.join());
});

Deno.test("a second cutover does not touch a cluster that has already been promoted", async (t) => {
  const calls: string[] = [];
  const drafted = await draftFor({ source: "remote" });
  const members = fakeMembers({ source: "remote" }, calls);
  // The answer of `decide` shows that an earlier cutover has completed.
  const runStep: RunMemberStep = async (member, step, input) =>
    step === "decide" ? v.parse(STEP_MESSAGES[step].output, SHUTDOWN_CHECKPOINT) : await members(member, step, input);

  const error = await assertRejects(() => cutOver(attemptWith(runStep, drafted), drafted), Error);

  assertStringIncludes(error.message, "No cutover is pending");
  await assertWording(t, error.message);
  assertEquals(calls, []);
});

Deno.test("an adoption is refused if there are two primaries", async (t) => {
  const primary = { server: { isPrimary: true } };

  const error = await assertRejects(() => draftFor({ reports: { b: primary, c: primary } }), Error);

  assertStringIncludes(error.message, "must have exactly one primary");
  await assertWording(t, error.message);
});

Deno.test("an adoption is refused if two members have the same name", async (t) => {
  const error = await assertRejects(() => draftFor({ reports: { c: { name: "a" } } }), Error);

  assertStringIncludes(error.message, "host c identifies itself as a");
  await assertWording(t, error.message);
});

Deno.test("a member that is inconsistent with the others is a blocker", async (t) => {
  // The members that a case does not mention have system ID 7, no parameters of their own, and Debian's pg_hba.conf.
  const cases = {
    "different system ID": {
      reports: { c: { server: { systemId: "8" } } },
      says: "c: The system identifier or Patroni member list differs",
    },
    "different parameter": {
      reports: { c: { server: { parameters: { work_mem: "1MB" } } } },
      says: "c: postgresql.parameters.work_mem differs",
    },
    "different pg_hba.conf": { reports: { c: { server: { hba: "" } } }, says: "hba.c will change" },
    "included file": {
      reports: { b: { server: { hba: "local all @admins peer" } } },
      says: "pg_hba rule 1 refers to another file",
    },
    "wrong listen address": {
      reports: { a: { node: { settings: { "postgresql.listen": "[::]:5432" }, notes: [] } } },
      says: "a: PostgreSQL would not listen on the address that the other nodes connect to",
    },
    "problem on a node": { reports: { a: { problems: ["late"] } }, says: "a: late" },
  };
  const messages: Record<string, readonly string[]> = {};

  for (const [name, { reports, says }] of Object.entries(cases)) {
    const { blockers } = await draftFor({ reports });
    assertStringIncludes(blockers[0] ?? "", says, name);
    messages[name] = blockers;
  }

  await assertWording(t, messages);
});

Deno.test("a parameter that differs between members is no blocker if the operator sets it", async () => {
  const reports = { c: { server: { parameters: { work_mem: "1MB" } } } };

  const { blockers } = await draftFor({ reports, settings: { "postgresql.parameters.work_mem": "1MB" } });

  assertEquals(blockers, []);
});

/** A source server has these parameters and pg_hba rules, unless a case says otherwise. */
const DEFAULTS = {
  listen_addresses: "localhost",
  port: "5432",
  ssl: "off",
  unix_socket_permissions: "0777",
  archive_mode: "off",
  max_wal_senders: "10",
  max_replication_slots: "10",
};
const DEBIAN_HBA =
  "local all postgres peer\nlocal all all peer\nhost all all 127.0.0.1/32 md5\nhost all all ::1/128 md5\n";
/** TLS with Debian's self-signed placeholder certificate. */
const SNAKEOIL = { ssl: "on", ssl_cert_file: "/etc/ssl/certs/ssl-cert-snakeoil.pem" };

/** A source server, by what sets it apart from Debian's defaults. It is local unless `source` says otherwise. */
interface SourceCase extends Partial<AdoptedServerFacts> {
  readonly name: string;
  readonly source?: "remote";
}

const HBA_WITH_NETWORK = `${DEBIAN_HBA}host all all 10.0.0.0/8 md5`;
const PENDING_RESTART = { max_connections: { value: "200", byDefault: "100", isPending: true } };
const OWN_CERTIFICATE = { ssl: "on", ssl_cert_file: "/etc/shop.crt" };

const HARMLESS: readonly SourceCase[] = [
  {
    name: "parameters that clients will not see change",
    parameters: { datestyle: "iso, dmy", ssl: "on", archive_mode: "on", lc_messages: "en_US.UTF-8" },
  },
  { name: "a server that is already reachable", hba: HBA_WITH_NETWORK, parameters: { listen_addresses: "*" } },
  { name: "trust on the Unix socket", hba: "local all all trust" },
  { name: "another spelling of the socket directory", parameters: { unix_socket_directories: "/run/postgresql/" } },
  { name: "a remote server with TLS", source: "remote", parameters: { ssl: "on" } },
  { name: "a placeholder certificate", parameters: SNAKEOIL },
];

for (const { name, source = "local", ...server } of HARMLESS) {
  Deno.test(`there is no blocker for ${name}`, async () => {
    const { blockers } = await draftFor({ source, reports: { a: { server } } });

    assertEquals(blockers, []);
  });
}

/**
 * What would change for clients, and the argument of --accept that allows it. Under pgraft, a server listens on all
 * IPv4 addresses, has TLS and a Unix socket, and its first pg_hba rules are pgraft's own. The host also has an IPv6
 * address.
 */
const RISKY: readonly (SourceCase & { readonly accept: string })[] = [
  { name: "becoming reachable for remote clients", hba: HBA_WITH_NETWORK, accept: "listen_addresses" },
  {
    name: "no longer listening on IPv6",
    hba: "host all all all md5",
    parameters: { listen_addresses: "*" },
    accept: "listen_addresses",
  },
  { name: "overriding the superuser's password login", hba: "local all all md5", accept: "hba.superuser" },
  {
    name: "overriding a group's rule that may match the superuser",
    hba: "local all +admins trust\nlocal all all peer",
    accept: "hba.superuser",
  },
  { name: "activating a hostssl rule", hba: "hostssl all all 127.0.0.1/32 trust", accept: "ssl" },
  { name: "emptying unlogged tables", unlogged: ["shop.public.cache"], accept: "unlogged_tables" },
  { name: "switching messages to English", parameters: { lc_messages: "de_DE.UTF-8" }, accept: "lc_messages" },
  {
    name: "moving the Unix socket",
    parameters: { unix_socket_directories: "/tmp" },
    accept: "unix_socket_directories",
  },
  {
    name: "creating a Unix socket that activates local rules",
    hba: "local all all trust",
    parameters: { unix_socket_directories: "" },
    accept: "unix_socket_directories",
  },
  {
    name: "opening the Unix socket to all users",
    parameters: { unix_socket_permissions: "0770" },
    accept: "unix_socket_permissions",
  },
  {
    name: "replacing the synchronous standbys",
    parameters: { synchronous_standby_names: "old" },
    accept: "synchronous_standby_names",
  },
  { name: "giving up remote_apply", parameters: { synchronous_commit: "remote_apply" }, accept: "synchronous_commit" },
  {
    name: "applying a pending change of a parameter",
    parameters: { max_connections: "50" },
    running: PENDING_RESTART,
    accept: "max_connections",
  },
  { name: "applying a pending reset of a parameter", running: PENDING_RESTART, accept: "max_connections" },
  { name: "replacing a local server's certificate", parameters: OWN_CERTIFICATE, accept: "certificate" },
  {
    name: "replacing a remote server's certificate",
    source: "remote",
    parameters: OWN_CERTIFICATE,
    accept: "certificate",
  },
  {
    name: "replacing the CA for client certificates",
    source: "remote",
    parameters: { ssl: "on", ssl_ca_file: "clients.crt" },
    accept: "ssl_ca_file",
  },
  { name: "turning archiving off", source: "remote", parameters: { archive_mode: "on" }, accept: "archive_mode" },
  {
    name: "retaining unlimited WAL on the source",
    source: "remote",
    parameters: { max_slot_wal_keep_size: "-1" },
    accept: "max_slot_wal_keep_size",
  },
  {
    name: "moving a samenet rule to other hosts",
    source: "remote",
    hba: "host all all samenet md5",
    accept: "hba.rule1",
  },
  {
    name: "leaving logical slots behind",
    source: "remote",
    slots: [{ name: "feed", isLogical: true, isActive: true }],
    accept: "logical_slots",
  },
];

for (const { name, accept, source = "local", ...server } of RISKY) {
  Deno.test(`${name} is a blocker until --accept ${accept}`, async () => {
    const scenario: Scenario = { source, reports: { a: { server } } };

    const unaccepted = await draftFor(scenario);
    const accepted = await draftFor({ ...scenario, accepted: [accept] });

    const suggested = unaccepted.blockers.map((blocker) => /--accept (\S+)$/.exec(blocker)?.[1] ?? blocker);
    assertEquals(suggested, [accept]);
    assertEquals(accepted.blockers, []);
  });
}

Deno.test("an adoption keeps wal_level = logical in any letter case", async () => {
  const reports = { a: { server: { parameters: { wal_level: "LOGICAL" } } } };

  const { nodes } = await draftFor({ source: "local", reports });

  assertEquals(nodes[0]?.config.settings["postgresql.parameters.wal_level"], "logical");
});

Deno.test("a plan carries Patroni's tags over", async (t) => {
  const reports = {
    a: { tags: { failover_priority: "2", nosync: "false", rack: "7" } },
    c: { tags: { failover_priority: "0", replicatefrom: "a" } },
  };

  const { plan, nodes } = await draftFor({ reports });

  // Each row starts with a member's ID. Patroni's default priority is 1 and pgraft's 100, so 2 becomes 101.
  // Patroni never promotes a member of priority 0. A tag that is false is left out.
  assertEquals(plan.tags, [["1", "failover_priority=101"], ["3", "nofailover=true", "cascade_from=1"]]);
  const notes = nodes.flatMap(({ config }) => config.notes);
  assertStringIncludes(notes.join(), "tags.rack: no equivalent");
  await assertWording(t, notes);
});

for (const source of ["local", "patroni", "remote"] as const) {
  Deno.test(`a dry run for a ${source} source`, async (t) => {
    const server = { parameters: SNAKEOIL, hba: "host shop app 10.1.0.5/32 md5" };
    const drafted = await draftFor({ source, reports: { a: { server }, b: { server }, c: { server } } });
    const printed = formatDraft(drafted).join("\n");

    await t.step("shows the new certificate", () => {
      assertMatch(printed, /certificate: \S+snakeoil.pem -> issued by pgraft, .* \/var\/lib\/pgraft\/tls\/ca.crt/);
    });

    await t.step("lists the ports that pgraft will open", () => {
      // These are the default ports.
      assertMatch(printed, /Ports .*:7400 .*:8008 .*:7432 .*:7433 /);
    });

    await t.step("suggests a pg_hba rule for the connection router's address", () => {
      // The fake members report 10.0.0.1 as the address from which their router connects.
      assertMatch(printed, /config hba add \S+ 'host shop app 10.0.0.1\/32 md5'/);
    });

    await t.step("adds no access setting other than the source's own rule", () => {
      const names = Object.keys(drafted.nodes[0]?.config.settings ?? {});

      assertEquals(names.filter((name) => /\.(hba|ssl)/.test(name)), ["postgresql.hba.rule1"]);
    });
  });
}

const MEMBERS = ["a", "b", "c"].map((name) => ({ name, host: name }));
const SOURCES: Readonly<Record<SourceReport["source"]["kind"], SourceReport["source"]>> = {
  patroni: { kind: "patroni", service: "patroni", file: "/p.yml", isEnabled: true },
  local: { kind: "local", unit: null, startFile: null, args: [], logFile: "", connection: {} },
  remote: { kind: "remote", connection: {}, slot: "", tablespaces: [] },
};

/** What a member reports about a PostgreSQL 17 with Debian's defaults. */
function serverFacts(overrides: Partial<AdoptedServerFacts>): AdoptedServerFacts {
  const running = Object.entries({ ...DEFAULTS, ...overrides.parameters }).map(([name, value]) =>
    [name, { value, byDefault: Reflect.get(DEFAULTS, name) ?? "", isPending: false }] as const
  );
  return {
    systemId: "7",
    timeline: 3,
    isPrimary: true,
    superuser: "postgres",
    parameters: {},
    hba: DEBIAN_HBA,
    ident: "",
    slots: [],
    senders: 0,
    unlogged: [],
    problems: [],
    requirements: { major: 17, architecture: "x86_64", bytes: 0, libraries: [], collations: [], tablespaces: [] },
    ...overrides,
    running: { ...Object.fromEntries(running), ...overrides.running },
  };
}

/** Members that answer every step, and add it to `calls`. */
function fakeMembers({ source = "patroni", onCall, reports }: Scenario, calls: string[] = []): RunMemberStep {
  return async (member, step, input) => {
    const name = member?.name ?? "a";
    calls.push(`${step} ${name}`);
    await Promise.try(() => onCall?.(`${step} ${name}`));
    const report: SourceReport = {
      name,
      user: "postgres",
      source: SOURCES[source],
      members: MEMBERS,
      node: { settings: {}, notes: [] },
      tags: {},
      problems: [],
      ...reports?.[name],
      server: serverFacts({ isPrimary: source !== "patroni" || name === "b", ...reports?.[name]?.server }),
    };
    const outputs: Record<string, unknown> = {
      inspectSource: report,
      checkMachine: {
        addresses: ["127.0.0.1", "10.0.0.1", "2001:db8::1"],
        routerAddress: "10.0.0.1",
        hasPublicSocket: true,
        problems: [],
      },
      stopPrimary: SHUTDOWN_CHECKPOINT,
      stopServer: SHUTDOWN_CHECKPOINT,
      // The member agrees to the decision that the coordinator wants.
      decide: Reflect.get(input ?? {}, "wanted"),
      start: { isService: true },
      cleanUp: { tokens: [] },
    };
    return v.parse(STEP_MESSAGES[step].output, outputs[step]);
  };
}

/** Runs the preflight checks of `draftAdoption()`, and returns the plan with its blockers. */
function draftFor(scenario: Scenario): Promise<AdoptionDraft> {
  const { source, settings = {}, accepted = [] } = scenario;
  return draftAdoption(fakeMembers(scenario), {
    from: source === "remote" ? { connection: {}, standbys: [] } : null,
    patroniService: null,
    password: null,
    directory: "/etc/pgraft",
    overrides: settings,
    accepted,
    address: () => Promise.resolve("10.0.0.1"),
  });
}

function attemptWith(runStep: RunMemberStep, { plan }: AdoptionDraft, signal = new AbortController().signal): Attempt {
  return new Attempt({ runStep, warmUp: () => {}, say: () => Promise.resolve(), signal }, plan);
}

/** Plans an adoption without faults, and returns an attempt to carry it out in the scenario. */
async function createAttempt(
  scenario: Scenario,
): Promise<{ attempt: Attempt; drafted: AdoptionDraft; calls: string[] }> {
  const drafted = await draftFor({ source: scenario.source ?? "patroni" });
  const calls: string[] = [];
  return { attempt: attemptWith(fakeMembers(scenario, calls), drafted, scenario.signal), drafted, calls };
}
