/**
 * The dry run on a member of a Patroni cluster: finds Patroni's service, translates its settings, and lists what
 * prevents the adoption.
 *
 * @module
 */
import { dirname, isAbsolute, join } from "node:path";
import * as v from "valibot";
import { readCommandLine, readTextFileIfExists } from "../../../base/mod.ts";
import { mergeImported } from "../../compat/import.ts";
import { effectivePatroniKeys, flattenPatroniKeys, keysBelow, type PatroniKeys } from "../../compat/patroni_file.ts";
import { importPatroniNode } from "../../compat/patroni_import.ts";
import type { AdoptedServerFacts, SourceOf, SourceReport } from "../messages.ts";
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
  if (others.length > 0) throw new Error("Multiple Patroni services are running. Select one with --patroni-service");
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
    problems.push(
      "The standby is not streaming, or WAL replay is paused, delayed or lagging. Let the standby catch up first",
    );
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
      notes: otherSlots.map(({ name }) =>
        `replication slot ${name}: remains on this node, and does not move to a new primary after a failover`
      ),
    }),
    members,
    tags: Object.fromEntries(keysBelow(keys, "tags")),
    problems,
  };
}

/** Lists what in Patroni's state or configuration prevents the adoption. */
async function setupProblems(
  keys: PatroniKeys,
  server: AdoptedServerFacts,
  { isPaused, isLeader }: { readonly isPaused: boolean; readonly isLeader: boolean },
): Promise<string[]> {
  const problems: string[] = [];
  if (isPaused) {
    problems.push("Patroni is paused, so maintenance may be in progress. When it is complete, run patronictl resume");
  }
  if (isLeader !== server.isPrimary) {
    problems.push("Patroni and PostgreSQL report different roles for this node. Try again when the cluster is stable");
  }
  for (const key of ["standby_cluster", "citus"]) {
    if (keysBelow(keys, key).size > 0) problems.push(`pgraft does not support Patroni clusters that use ${key}`);
  }

  const startFile = join(dirname(server.running["config_file"]?.value ?? ""), "start.conf");
  if (/^\s*auto\b/m.test(await readTextFileIfExists(startFile) ?? "")) {
    problems.push(`Debian would start PostgreSQL at boot. Change auto to manual in ${startFile}`);
  }
  return problems;
}

/** Finds the file and the user that Patroni's service runs with. */
async function inspectService(service: string): Promise<{ source: SourceOf<"patroni">; user: string }> {
  const { MainPID, User, KillMode, UnitFileState } = await showUnit(service);
  // A stopped unit has the MainPID 0, which has no command line.
  const file = readCommandLine(Number(MainPID)).findLast((word) => word !== "");
  if (file === undefined) throw new Error(`${service} is not running. Start it first`);
  if (!User || !isAbsolute(file)) {
    throw new Error(
      `${service} must set User= and pass the absolute path of patroni.yml as the last argument. ` +
        `Run systemctl edit ${service}`,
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
    `Inactive replication slot ${slot} may belong to a Patroni member that is down. Start that member. If it was ` +
    "permanently removed, run patronictl edit-config -s member_slots_ttl=0. " +
    `If you created the slot, declare it with -s slots.${slot}.type=physical`
  );
}
