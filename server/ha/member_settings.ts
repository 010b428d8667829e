/**
 * The part of a configuration change that runs on every database node: validation by that node's PostgreSQL before the
 * commit, and the wait until it is applied afterwards. Nodes may differ in libraries, locales and memory, so one node
 * cannot validate for the others.
 *
 * @module
 */
import {
  didYouMean,
  findNearestWord,
  listNames,
  messageOf,
  pollUntil,
  present,
  quoteIdentifier,
  quoteLiteral,
} from "../../base/mod.ts";
import type { AgentReports } from "../../pg/agent/mod.ts";
import { type NamedHbaRule, newestConfig } from "../../pg/cluster/mod.ts";
import { type Instance, InstanceError, librariesOf, OWNED_NAMES } from "../../pg/instance/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import { findNearestSetting } from "../platform/config/shared_settings.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import { MemberCall, type MemberResponses } from "../platform/member_call.ts";
import type { LocalAgent } from "./local_agent.ts";
import type { LocalPostgres } from "./postgres/local_postgres.ts";
import { measureMachine } from "./postgres/resources.ts";
import { findResourceConflict } from "./postgres/tuning.ts";
import type { HbaCheckContext } from "./postgres/unsafe_hba.ts";
import type { MemberConfigJson } from "./schemas.ts";
import { CLUSTER } from "./state.ts";

const CHECK_TIMEOUT_MS = 30_000;
const APPLY_TIMEOUT_MS = 20_000;
const POLL_MS = 20;
const QUERY = { timeoutMs: 5000, connection: "waits" } as const;

const MANAGED_NAMES = [...OWNED_NAMES, "sync_replication_slots", "synchronized_standby_slots"];

/** Selects what `ALTER SYSTEM` has set, without the lines that pgraft itself writes to postgresql.auto.conf. */
export const ALTERED_SETTINGS = `
select distinct on (1) pg_catalog.lower(name) as name, setting from pg_catalog.pg_file_settings
where sourcefile like '%/postgresql.auto.conf' and name not ilike 'pgraft.%'
  and pg_catalog.lower(name) not in (${MANAGED_NAMES.map(quoteLiteral).join()})
order by 1, seqno desc`;

/** Sets a string parameter for one transaction, which makes PostgreSQL validate it against the catalog. */
const TRY_VALUE = `
select pg_catalog.set_config(name, $2, true) from pg_catalog.pg_settings
where pg_catalog.lower(name) = $1 and vartype = 'string' and context in ('user', 'superuser')
  and name not like '%preload_libraries'`;

const CATALOG = `
select array(select datname::pg_catalog.text from pg_catalog.pg_database) as databases,
  array(select rolname::pg_catalog.text from pg_catalog.pg_roles) as users`;

interface CheckedRules extends Pick<HbaCheckContext, "catalog"> {
  /** Why PostgreSQL refuses them, or null. */
  readonly fault: string | null;
}

type ParameterValues = Readonly<Record<string, string>>;

/** Both ends of the remote calls. The public methods call the nodes, and the private ones run on each node. */
export class MemberSettings {
  readonly #questions;

  constructor(
    private readonly node: LocalNode,
    private readonly local: LocalPostgres | null,
    private readonly reports: AgentReports,
    private readonly agent: LocalAgent,
  ) {
    const longTimeout = { timeoutMs: CHECK_TIMEOUT_MS };
    this.#questions = {
      check: new MemberCall(
        node,
        "check_parameters",
        (next: ParameterValues) => this.#checkParameters(next),
        longTimeout,
      ),
      rules: new MemberCall(
        node,
        "check_rules",
        (rules: NamedHbaRule[]) => this.#checkRules(rules),
        longTimeout,
      ),
      altered: new MemberCall(node, "altered_settings", (_input: null) => this.#altered(), longTimeout),
      apply: new MemberCall(
        node,
        "await_config",
        (input: [version: number, names: string[]]) => this.#awaitVersion(...input),
        longTimeout,
      ),
    };
  }

  /** Each member's reason to refuse the parameters, or null. */
  checkParameters(next: ParameterValues): Promise<MemberResponses<string | null>> {
    return this.#askAll(this.#questions.check, next);
  }

  /** Validates pg_hba rules on one node: this one or, on a witness, a reachable database node. */
  checkRules(rules: readonly NamedHbaRule[]): Promise<CheckedRules> {
    const { id } = this.node;
    const other = this.#members().find((member) => !this.reports.isLost(member.id));
    return this.#questions.rules.ask(this.local ? id : other?.id ?? id, [...rules]);
  }

  /** What `ALTER SYSTEM` has set on each member. */
  altered(): Promise<MemberResponses<ParameterValues>> {
    return this.#askAll(this.#questions.altered, null);
  }

  /**
   * Waits until all nodes have applied a version. Resets any `ALTER SYSTEM` value that would override one of `names`.
   */
  awaitVersion(version: number, names: readonly string[]): Promise<MemberResponses<MemberConfigJson>> {
    return this.#askAll(this.#questions.apply, [version, [...names]]);
  }

  #members(): { id: number; name: string }[] {
    return [...this.node.state(CLUSTER).members.keys()].map((id) => ({ id, name: this.node.nameOf(id) }));
  }

  #askAll<I, O>(question: MemberCall<I, O>, input: I): Promise<MemberResponses<O>> {
    return question.callEach(this.#members(), input, (id) => id !== this.node.id && this.reports.isLost(id));
  }

  #instance(): Instance {
    return present(this.local, "a member with PostgreSQL").instance;
  }

  async #checkRules(rules: readonly NamedHbaRule[]): Promise<CheckedRules> {
    const instance = this.#instance();
    const sql = `select pg_catalog.to_json(one)::pg_catalog.text as json from (${CATALOG}) as one`;
    // The catalog only serves to find typos, and rules must be changeable while PostgreSQL is down.
    const rows = await instance.query<{ json: string }>(sql, [], QUERY).catch(logAtDebug("The catalog was not read"));
    return { fault: await instance.files.checkRules(rules), catalog: JSON.parse(rows?.[0]?.json ?? "null") };
  }

  async #checkParameters(next: ParameterValues): Promise<string | null> {
    const { files } = this.#instance();
    const current = newestConfig(this.node.state(CLUSTER))?.parameters ?? {};
    const why = await files.checkParameters(new Map(Object.entries(next)));
    // What is wrong already must not block every other change.
    if (why !== null && why !== await files.checkParameters(new Map(Object.entries(current)))) {
      // A failure to find a suggestion must not replace the actual error.
      const suggestion = await this.#suggestName(why).catch(logAtDebug("No name could be suggested"));
      return why + didYouMean(suggestion ?? null);
    }

    const changed = Object.entries(next).filter(([name, value]) => value !== current[name]);
    if (changed.some(([name]) => name === "shared_buffers")) {
      // The node's share of the machine is advice. The whole machine is a limit.
      const { config } = this.node;
      const wholeMachine = { ...config, postgresql: { ...config.postgresql, memory: null, nodesPerMachine: 1 } };
      const misfit = findResourceConflict({ ...await measureMachine(wholeMachine), hasStatements: null }, next);
      if (misfit?.isFatal) return `${misfit.text}; ${misfit.setting} would fit`;
    }

    const known = librariesOf(current).session;
    const newLibraries = librariesOf(next).session.filter((library) => !known.includes(library));
    return await this.#tryInSession(changed, newLibraries);
  }

  /**
   * Tries values and libraries in a throwaway session, and returns the first error. The offline check cannot see the
   * catalog, which a tablespace or an encoding needs, and does not load session libraries.
   */
  async #tryInSession(values: readonly [string, string][], libraries: readonly string[]): Promise<string | null> {
    if (this.reports.report(this.node.id)?.role === "none") return null;

    const session = await this.#instance().open(QUERY);
    try {
      for (const [name, value] of values) await session.run(TRY_VALUE, [name, value], QUERY.timeoutMs);
      for (const library of libraries) await session.run(`load ${quoteLiteral(library)}`, [], QUERY.timeoutMs);
      return null;
    } catch (error) {
      return error instanceof InstanceError ? error.serverMessage : messageOf(error);
    } finally {
      await session.end();
    }
  }

  /** Suggests a correction for a misspelled parameter or library. PostgreSQL names it only in the text of its error. */
  async #suggestName(why: string): Promise<string | null> {
    const names = async (sql: string): Promise<string[]> =>
      (await this.#instance().query<{ name: string }>(sql, [], QUERY)).map(({ name }) => name);
    const [, parameter] = /configuration parameter (?:name )?"([^"]+)"/.exec(why) ?? [];
    if (parameter) return findNearestSetting(parameter, await names("select name from pg_catalog.pg_settings"));

    const [, library] = /could not access file "([^"]+)"/.exec(why) ?? [];
    if (!library) return null;

    const [directory = ""] = await names("select setting as name from pg_catalog.pg_config where name = 'PKGLIBDIR'");
    const files = (await listNames(directory)).filter((file) => file.endsWith(".so"));
    return findNearestWord(library, files.map((file) => file.slice(0, -".so".length)));
  }

  async #altered(): Promise<ParameterValues> {
    const rows = await this.#instance().query<{ name: string; setting: string }>(ALTERED_SETTINGS, [], QUERY);
    return Object.fromEntries(rows.map(({ name, setting }) => [name, setting]));
  }

  async #awaitVersion(version: number, names: readonly string[]): Promise<MemberConfigJson> {
    const { id, clock, signal } = this.node;
    const report = await pollUntil(() => {
      const latest = this.reports.report(id);
      if (!latest || latest.role === "none") throw new Error("PostgreSQL does not run there");
      const hasRules = Math.max(latest.hbaVersion ?? 0, latest.hbaRefusedVersion ?? 0) >= version;
      return latest.config.version >= version && !latest.config.isStale && hasRules ? latest : null;
    }, { clock, signal, everyMs: POLL_MS, timeoutMs: APPLY_TIMEOUT_MS });
    if (report === null) {
      throw new Error(`It has not applied it in ${APPLY_TIMEOUT_MS / 1000} s; see pgraft ctl status`);
    }

    const altered = names.length === 0 ? {} : await this.#altered();
    const overridden = names.filter((name) => Object.hasOwn(altered, name));
    if (overridden.length === 0) return memberConfigToJson(report.config);

    const instance = this.#instance();
    for (const name of overridden) await instance.query(`alter system reset ${quoteIdentifier(name)}`, [], QUERY);
    await instance.reload({ of: "settings" });
    this.agent.settingsChanged();
    return memberConfigToJson({ version, ...await instance.status.viewConfiguration(QUERY) });
  }
}

/** The configuration version that a member has applied, and its pending parameters. */
export function memberConfigToJson(config: AgentReport["config"] | undefined): MemberConfigJson {
  const { version = 0, pendingRestart = [], pendingPrimary = [], fault = null } = config ?? {};
  return { version, pending_restart: pendingRestart, pending_primary: pendingPrimary, fault };
}
