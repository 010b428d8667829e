/**
 * The dry run on a member of a Patroni cluster: finds Patroni's service, translates its settings, and lists what
 * prevents the adoption.
 *
 * @module
 */
import * as v from "valibot";
import { dirname, isAbsolute, join } from "node:path";
import { readCommandLine, readTextFileIfExists } from "../../../base/mod.ts";
import { mergeImported } from "../../compat/import.ts";
import { effectivePatroniKeys, flattenPatroniKeys, keysBelow, type PatroniKeys } from "../../compat/patroni_file.ts";
import { importPatroniNode } from "../../compat/patroni_import.ts";
import type { ServerFacts, SourceOf, SourceReport } from "../messages.ts";
import { LocalPatroni, patroniSlotName, queryRole } from "./patroni.ts";
import { inspectServer } from "./preflight.ts";
import { showUnit, systemctl } from "./services.ts";

/** Finds the service of Patroni that runs on this machine; null if there is none. */
export async function findRunningPatroni(): Promise<string | null> {
  const text = await systemctl(
    "list-units",
    "--plain",
    "--no-legend",
    "--type=service",
    "--state=running",
    "*patroni*",
  );
  const [service = null, ...others] = text.match(/^\S+/gm) ?? [];
  if (others.length > 0) throw new Error("Several services of Patroni run: name one with --patroni-service");
  return service;
}

/** Inspects this machine's Patroni and its PostgreSQL. Changes nothing. */
export async function inspectPatroni(service: string): Promise<SourceReport> {
  const { source, user } = await inspectService(service);
  const local = await LocalPatroni.open(source, user);
  const { members, pause } = await local.cluster();
  const keys = effectivePatroniKeys(local.keys, flattenPatroniKeys(await local.get(v.unknown(), "/config")));
  const postgres = await local.server();
  const server = await inspectServer(postgres);

  const isLeader = members.some(({ name, role }) => name === local.name && role === "leader");
  const memberSlots = new Set(members.map(({ name }) => patroniSlotName(name)));
  const otherSlots = server.slots.filter(({ name }) => !memberSlots.has(name));
  // On the primary, an unused physical slot of no listed member may belong to a member that is down.
  const idleSlots = otherSlots.filter(({ isLogical, isActive }) => server.isPrimary && !isLogical && !isActive);

  const problems = await setupProblems(keys, server, { isPaused: pause, isLeader });
  if (await queryRole(postgres) === "lagging") {
    problems.push("The standby does not stream, or its replay is paused, delayed or far behind: let it catch up");
  }
  problems.push(...downMemberProblems(keys, idleSlots.map(({ name }) => name)));

  // Tags are reported separately, and the bootstrap section and the pause are not settings of a running node.
  const nodeKeys = new Map([...keys].filter(([key]) => !/^(bootstrap|tags|pause)\b/.test(key)));
  return {
    name: local.name,
    user,
    source,
    server,
    node: mergeImported(importPatroniNode(nodeKeys), {
      settings: { "postgresql.data_dir": local.dataDir, "postgresql.bin_dir": local.binDir },
      notes: otherSlots.map(({ name }) => `slot ${name}: it stays and follows no failover`),
    }),
    members,
    tags: Object.fromEntries(keysBelow(keys, "tags")),
    problems,
  };
}

/** Lists what in Patroni's state or configuration prevents the adoption. */
async function setupProblems(
  keys: PatroniKeys,
  server: ServerFacts,
  { isPaused, isLeader }: { readonly isPaused: boolean; readonly isLeader: boolean },
): Promise<string[]> {
  const problems: string[] = [];
  if (isPaused) problems.push("Patroni is paused, so somebody may be at work: patronictl resume");
  if (isLeader !== server.isPrimary) {
    problems.push("Patroni and PostgreSQL disagree on the role: wait until the cluster has settled");
  }
  for (const key of ["standby_cluster", "citus"]) {
    if (keysBelow(keys, key).size > 0) problems.push(`pgraft cannot run a cluster with ${key}`);
  }

  const startFile = join(dirname(server.running["config_file"]?.value ?? ""), "start.conf");
  if (/^\s*auto\b/m.test(await readTextFileIfExists(startFile) ?? "")) {
    problems.push(`Debian would start PostgreSQL at boot: write manual into ${startFile}`);
  }
  return problems;
}

/** Finds the file and the user that Patroni's service runs with. */
async function inspectService(service: string): Promise<{ source: SourceOf<"patroni">; user: string }> {
  const { MainPID, User, KillMode, UnitFileState } = await showUnit(service);
  // A stopped unit has the MainPID 0, which has no command line.
  const file = readCommandLine(Number(MainPID)).findLast((word) => word !== "");
  if (file === undefined) throw new Error(`${service} does not run: start it`);
  if (!User || !isAbsolute(file)) {
    throw new Error(
      `${service} must have User=, and the full path of patroni.yml as its last argument: systemctl edit ${service}`,
    );
  }
  if (KillMode !== "process") {
    throw new Error(`Stopping ${service} would kill PostgreSQL: set KillMode=process with systemctl edit ${service}`);
  }
  return { source: { kind: "patroni", service, file, isEnabled: UnitFileState === "enabled" }, user: User };
}

/** Detects members that are down. Patroni does not list them, but version 4 keeps their slots for a while. */
function downMemberProblems(keys: PatroniKeys, idleSlots: readonly string[]): string[] {
  const isDeclared = (slot: string): boolean =>
    keys.has(`slots.${slot}.type`) || (keys.get("ignore_slots") ?? "").split("\n").includes(`name=${slot}`);
  return idleSlots.filter((slot) => !isDeclared(slot)).map((slot) =>
    `The idle slot ${slot} may be that of a member that is down: start that member. If it is gone for good, run ` +
    `patronictl edit-config -s member_slots_ttl=0; if the slot is yours, -s slots.${slot}.type=physical`
  );
}
