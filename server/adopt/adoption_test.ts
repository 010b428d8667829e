/**
 * Tests the coordinator of `pgraft adopt`, which takes over a Patroni cluster, a local server or a remote one. The
 * members are fakes that record each step as "step member", such as "pausePatroni b". The step `decide` is the point of
 * no return: before it an adoption rolls back, and after it never.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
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

const SOURCE_RESTORED = "as before";
const undoHintMessage = (node: string): string => `--undo on ${node}`;

const assertWording = wordingOf(import.meta.url);

const MEMBERS = ["a", "b", "c"].map((name) => ({ name, host: name }));
const SHUTDOWN_CHECKPOINT = { systemId: "7", timeline: 3, checkpointLsn: 4096 };
const DEBIAN_HBA =
  "local all postgres peer\nlocal all all peer\nhost all all 127.0.0.1/32 md5\nhost all all ::1/128 md5\n";
const SNAKEOIL = { ssl: "on", ssl_cert_file: "/etc/ssl/certs/ssl-cert-snakeoil.pem" };
const DEFAULTS = {
  listen_addresses: "localhost",
  port: "5432",
  ssl: "off",
  unix_socket_permissions: "0777",
  archive_mode: "off",
  max_wal_senders: "10",
  max_replication_slots: "10",
};
const SOURCES: Readonly<Record<SourceReport["source"]["kind"], SourceReport["source"]>> = {
  patroni: { kind: "patroni", service: "patroni", file: "/p.yml", isEnabled: true },
  local: { kind: "local", unit: null, startFile: null, args: [], logFile: "", connection: {} },
  remote: { kind: "remote", connection: {}, slot: "", tablespaces: [] },
};

type Overrides = Partial<Omit<SourceReport, "server">> & { readonly server?: Partial<AdoptedServerFacts> };

interface Scenario {
  readonly source?: keyof typeof SOURCES;
  /** Sees each call, such as `pausePatroni b`, and may throw. */
  readonly onCall?: (call: string) => void;
  /** What each member reports about its server. The command runs on member a. */
  readonly reports?: Readonly<Record<string, Overrides>>;
  /** The settings that the operator passes on the command line. */
  readonly settings?: SettingTexts;
  readonly accepted?: readonly string[];
  readonly signal?: AbortSignal;
}

function serverFacts(overrides: Partial<AdoptedServerFacts>): AdoptedServerFacts {
  const running = Object.entries({ ...DEFAULTS, ...overrides.parameters }).map(([name, value]) =>
    [name, { value, byDefault: Reflect.get(DEFAULTS, name) ?? "", isPending: false }] as const
  );
  return {
    ...{
      systemId: "7",
      timeline: 3,
      isPrimary: true,
      superuser: "postgres",
      parameters: {},
      hba: DEBIAN_HBA,
      ident: "",
    },
    ...{ slots: [], senders: 0, unlogged: [], problems: [] },
    requirements: { major: 17, architecture: "x86_64", bytes: 0, libraries: [], collations: [], tablespaces: [] },
    ...overrides,
    running: { ...Object.fromEntries(running), ...overrides.running },
  };
}

/** Under Patroni there are three members, of which b is the primary. */
function fakeMembers({ source = "patroni", onCall, reports }: Scenario, calls: string[] = []): RunMemberStep {
  return async (member, step, input) => {
    const name = member?.name ?? "a";
    calls.push(`${step} ${name}`);
    await Promise.try(() => onCall?.(`${step} ${name}`));
    const report: SourceReport = {
      ...{
        name,
        user: "postgres",
        source: SOURCES[source],
        members: MEMBERS,
        node: { settings: {}, notes: [] },
        tags: {},
        problems: [],
      },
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
      decide: Reflect.get(input ?? {}, "wanted"),
      start: { isService: true },
      cleanUp: { tokens: [] },
    };
    return v.parse(STEP_MESSAGES[step].output, outputs[step]);
  };
}

/** Runs the preflight checks, and returns the plan with its blockers. */
function draft(scenario: Scenario): Promise<AdoptionDraft> {
  const { source, settings = {}, accepted = [] } = scenario;
  return draftAdoption(fakeMembers(scenario), {
    from: source === "remote" ? { connection: {}, standbys: [] } : null,
    ...{ patroniService: null, password: null, directory: "/etc/pgraft", overrides: settings, accepted },
    address: () => Promise.resolve("10.0.0.1"),
  });
}

async function createAttempt(scenario: Scenario, calls: string[]): Promise<[Attempt, AdoptionDraft]> {
  const adoptionDraft = await draft({ source: scenario.source ?? "patroni" });
  const signal = scenario.signal ?? new AbortController().signal;
  return [
    new Attempt(
      { runStep: fakeMembers(scenario, calls), warmUp: () => {}, say: () => Promise.resolve(), signal },
      adoptionDraft.plan,
    ),
    adoptionDraft,
  ];
}

/** Runs a whole adoption. Returns the steps that it called, and its error or "". */
async function runAdoption(scenario: Scenario): Promise<{ calls: string[]; error: string }> {
  const calls: string[] = [];
  const [adoption, adoptionDraft] = await createAttempt(scenario, calls);
  return {
    calls,
    error: await PROCEDURES[adoptionDraft.plan.source].adopt(adoption, adoptionDraft, null).then(() => "", String),
  };
}

/** A scenario in which each call that matches `pattern` throws "lost". */
function failingAt(pattern: string): Scenario {
  return { onCall: (call) => assert(!new RegExp(`^(${pattern})$`).test(call), "lost") };
}

Deno.test("Patroni is paused and stopped everywhere before any PostgreSQL is touched", async () => {
  const { calls, error } = await runAdoption({});
  assertEquals(error, "");

  // The first three calls prepare the members.
  assertEquals(
    calls.slice(3, 14).join(),
    "pausePatroni b,confirmPause b,confirmPause a,confirmPause c,stopPatroni a,stopPatroni c,stopPatroni b," +
      "stopPrimary b,stopStandby a,stopStandby c,decide b",
  );
});

Deno.test("a failure or Ctrl-C rolls back before the point of no return, and never after it", async () => {
  const { calls: allCalls } = await runAdoption({});

  for (const [index, failed] of allCalls.entries()) {
    if (failed.startsWith("prepare")) continue;
    const interrupt = new AbortController();
    const interrupted = { signal: interrupt.signal, onCall: (call: string) => call === failed && interrupt.abort() };
    for (const scenario of [failingAt(failed), interrupted]) {
      const { calls, error } = await runAdoption(scenario);

      const rollsBack = index < allCalls.indexOf("decide b");
      assertEquals(calls.some((call) => call.startsWith("restore")), rollsBack, failed);
      assertEquals(calls.includes("decide b"), !rollsBack, failed);
      assertEquals(error.includes(SOURCE_RESTORED), rollsBack, failed);
    }
  }
});

Deno.test("a rollback resumes Patroni if a standby is unreachable, but not if the primary is", async () => {
  // Member c is a standby, and b is the primary.
  for (const [lost, resumes] of [["c", true], ["b", false]] as const) {
    const { calls, error } = await runAdoption(failingAt(`(stopPatroni|restorePatroni) ${lost}`));
    assertEquals(calls.includes("resumePatroni b"), resumes);

    assert(!calls.includes("removeRecord b") && error.includes(undoHintMessage("b")), error);
  }
});

Deno.test("an adoption is refused if the members' servers are inconsistent", async (t) => {
  const server = { parameters: { work_mem: "1MB" } };

  // Two primaries, and then two members with the same name.
  await assertWording(
    t,
    (await assertRejects(() => draft({ reports: { c: { server: { isPrimary: true } } } }), Error)).message,
  );
  await assertWording(t, (await assertRejects(() => draft({ reports: { c: { name: "a" } } }), Error)).message);

  const cases = {
    "different system ID": { c: { server: { systemId: "8" } } },
    "different parameter": { c: { server } },
    "different pg_hba.conf": { c: { server: { hba: "" } } },
    "included file": { b: { server: { hba: "local all @admins peer" } } },
    "wrong listen address": { a: { node: { settings: { "postgresql.listen": "[::]:5432" }, notes: [] } } },
    "problem on a node": { a: { problems: ["late"] } },
  };
  const messages: Record<string, readonly string[]> = {};
  for (const [name, reports] of Object.entries(cases)) {
    const { blockers } = await draft({ reports });
    assert(blockers.length > 0, name);
    messages[name] = blockers;
  }
  await assertWording(t, messages);

  // An explicit value resolves the difference.
  assertEquals(
    (await draft({ reports: { c: { server } }, settings: { "postgresql.parameters.work_mem": "1MB" } })).blockers,
    [],
  );
});

Deno.test("a difference that affects queries or logins is a blocker until --accept names it", async () => {
  const remote = `${DEBIAN_HBA}host all all 10.0.0.0/8 md5`;
  const cases:
    readonly (readonly [source: Scenario["source"], server: Partial<AdoptedServerFacts>, names: readonly string[]])[] =
      [
        [
          "local",
          { parameters: { datestyle: "iso, dmy", ssl: "on", archive_mode: "on", lc_messages: "en_US.UTF-8" } },
          [],
        ],
        ["local", { hba: remote, parameters: { listen_addresses: "*" } }, []],
        ["local", { hba: "local all all trust" }, []],
        ["local", { parameters: { unix_socket_directories: "/run/postgresql/" } }, []],
        ["local", { hba: remote }, ["listen_addresses"]],
        ["local", { hba: "host all all all md5", parameters: { listen_addresses: "*" } }, ["listen_addresses"]],
        ["local", { hba: "local all all md5" }, ["hba.superuser"]],
        ["local", { hba: "hostssl all all 127.0.0.1/32 trust" }, ["ssl"]],
        ["local", { unlogged: ["shop.public.cache"] }, ["unlogged_tables"]],
        ["local", { parameters: { lc_messages: "de_DE.UTF-8" } }, ["lc_messages"]],
        ["local", { parameters: { unix_socket_directories: "/tmp" } }, ["unix_socket_directories"]],
        ["local", { parameters: { unix_socket_permissions: "0770" } }, ["unix_socket_permissions"]],
        ["local", { parameters: { synchronous_standby_names: "old" } }, ["synchronous_standby_names"]],
        ["local", { parameters: { synchronous_commit: "remote_apply" } }, ["synchronous_commit"]],
        ["local", {
          parameters: { max_connections: "50" },
          running: { max_connections: { value: "200", byDefault: "100", isPending: true } },
        }, ["max_connections"]],
        ["local", { running: { max_connections: { value: "200", byDefault: "100", isPending: true } } }, [
          "max_connections",
        ]],
        ["local", { hba: "local all +admins trust\nlocal all all peer" }, ["hba.superuser"]],
        ["local", { hba: "local all all trust", parameters: { unix_socket_directories: "" } }, [
          "unix_socket_directories",
        ]],
        ["remote", { parameters: { ssl: "on" } }, []],
        ["local", { parameters: SNAKEOIL }, []],
        ["local", { parameters: { ssl: "on", ssl_cert_file: "/etc/shop.crt" } }, ["certificate"]],
        ["remote", { parameters: { ssl: "on", ssl_cert_file: "/etc/shop.crt" } }, ["certificate"]],
        ["remote", { parameters: { ssl: "on", ssl_ca_file: "clients.crt" } }, ["ssl_ca_file"]],
        ["remote", { parameters: { archive_mode: "on" } }, ["archive_mode"]],
        ["remote", { parameters: { max_slot_wal_keep_size: "-1" } }, ["max_slot_wal_keep_size"]],
        ["remote", { hba: "host all all samenet md5" }, ["hba.rule1"]],
        ["remote", { slots: [{ name: "feed", isLogical: true, isActive: true }] }, ["logical_slots"]],
      ];
  for (const [source = "local", server, names] of cases) {
    const { blockers } = await draft({ source, reports: { a: { server } } });
    // Each blocker ends with the flag that accepts it.
    assertEquals(
      blockers.map((blocker) => /--accept (\S+)$/.exec(blocker)?.[1] ?? blocker),
      [...names],
      JSON.stringify(server),
    );
    assertEquals((await draft({ source, reports: { a: { server } }, accepted: names })).blockers, []);
  }
});

Deno.test("an adoption keeps wal_level = logical in any letter case", async () => {
  const { nodes } = await draft({
    source: "local",
    reports: { a: { server: { parameters: { wal_level: "LOGICAL" } } } },
  });

  assertEquals(nodes[0]?.config.settings["postgresql.parameters.wal_level"], "logical");
});

Deno.test("a local server is restored if any step fails before the cluster accepts connections", async () => {
  for (const step of ["stopServer", "takeOverData", "start", "awaitPrimary"]) {
    const { calls, error } = await runAdoption({ ...failingAt(`${step} a`), source: "local" });

    assertEquals(
      calls.slice(-5).join(),
      "requireAlone a,releaseServer a,restoreServer a,clearNodeDirectory a,removeRecord a",
      step,
    );
    assert(error.includes(SOURCE_RESTORED), error);
  }
});

Deno.test("a cutover promotes nothing unless every member has caught up and the source is still down", async () => {
  for (const step of ["stopReplica", "takeOverData", "requireSourceDown"]) {
    const calls: string[] = [];
    const [adoption] = await createAttempt({ ...failingAt(`${step} a`), source: "remote" }, calls);
    const { message } = await assertRejects(() => cutOverAt(adoption, SHUTDOWN_CHECKPOINT.checkpointLsn), Error);
    assertMatch(message, ADOPT.notPromoted);

    assertEquals(calls.at(-1), `${step} a`);
  }
});

Deno.test("a migration is not undone while its source is down, so its standbys can still be promoted", async () => {
  const calls: string[] = [];
  const [adoption] = await createAttempt({ ...failingAt("(requireSource|removeReplica) a"), source: "remote" }, calls);
  await assertRejects(() => PROCEDURES.remote.undo(adoption), Error, "lost");

  assert(!calls.includes("decide a"), calls.join());
});

Deno.test("a second cutover does not touch a cluster that has already been promoted", async (t) => {
  const calls: string[] = [];
  const adoptionDraft = await draft({ source: "remote" });
  const members = fakeMembers({ source: "remote" }, calls);
  // The answer of `decide` shows that an earlier cutover has completed.
  const runStep: RunMemberStep = async (member, step, input) =>
    step === "decide" ? v.parse(STEP_MESSAGES[step].output, SHUTDOWN_CHECKPOINT) : await members(member, step, input);
  const ports = { runStep, warmUp: () => {}, say: () => Promise.resolve(), signal: new AbortController().signal };

  await assertWording(
    t,
    (await assertRejects(() => cutOver(new Attempt(ports, adoptionDraft.plan), adoptionDraft), Error)).message,
  );
  assertEquals(calls, []);
});

Deno.test("a plan carries Patroni's tags over", async (t) => {
  const reports = {
    a: { tags: { failover_priority: "2", nosync: "false", rack: "7" } },
    c: { tags: { failover_priority: "0", replicatefrom: "a" } },
  };
  const { plan, nodes } = await draft({ reports });

  assertEquals(plan.tags, [["1", "failover_priority=101"], ["3", "nofailover=true", "cascade_from=1"]]);
  await assertWording(t, nodes.flatMap(({ config }) => config.notes));
});

Deno.test("an attempt that cannot write its files only removes them, as another may be running", async () => {
  const { calls, error } = await runAdoption(failingAt("prepare b"));

  assertEquals(
    calls.join(),
    "prepare b,clearNodeDirectory b,clearNodeDirectory a,clearNodeDirectory c,removeRecord a,removeRecord c,removeRecord b",
  );
  assert(error.endsWith("This command did not modify the source server"), error);
});

for (const source of ["local", "patroni", "remote"] as const) {
  Deno.test(`a ${source} dry run lists the certificate, the ports and the routers' rules, and adds no rule`, async () => {
    const server = { parameters: SNAKEOIL, hba: "host shop app 10.1.0.5/32 md5" };
    const adoptionDraft = await draft({ source, reports: { a: { server }, b: { server }, c: { server } } });

    const printed = formatDraft(adoptionDraft).join("\n");
    assertMatch(printed, /certificate: \S+snakeoil.pem -> issued by pgraft, .* \/var\/lib\/pgraft\/tls\/ca.crt/);
    assertMatch(printed, /Ports .*:7400 .*:8008 .*:7432 .*:7433 /);
    assertMatch(printed, /config hba add \S+ 'host shop app 10.0.0.1\/32 md5'/);
    const names = Object.keys(adoptionDraft.nodes[0]?.config.settings ?? {});
    assertEquals(names.filter((name) => /\.(hba|ssl)/.test(name)), ["postgresql.hba.rule1"]);
  });
}
