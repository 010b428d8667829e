/**
 * The remote calls that involve every database node in a configuration change. A node validates the change with its own
 * PostgreSQL before the commit, and waits until its agent has applied it afterwards. Nodes may differ in libraries,
 * locales and memory, so one cannot validate for the others. The calling side comes first, and then the handlers.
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
import { findNearestSetting } from "../platform/config/suggestions.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MemberCall, type MemberResponses } from "../platform/member_call.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import type { LocalPostgres } from "../postgres/local_postgres.ts";
import { findResourceConflict, measureMachine } from "../postgres/tuning.ts";
import type { HbaCheckContext } from "../postgres/unsafe_hba.ts";
import type { LocalAgent } from "./local_agent.ts";
import type { MemberConfigJson } from "./schemas.ts";
import { CLUSTER } from "./state.ts";

const CHECK_TIMEOUT_MS = 30_000;

const APPLY_TIMEOUT_MS = 20_000;
const POLL_MS = 20;

/**
 * Both ends of the remote calls. The constructor registers this node's handlers, so create one instance per node.
 * `local` is null on a witness, a node that votes but runs no PostgreSQL.
 */
export class MemberSettings {
  readonly #calls;

  constructor(
    private readonly node: LocalNode,
    private readonly local: LocalPostgres | null,
    private readonly reports: AgentReports,
    agent: LocalAgent,
  ) {
    const handler = new LocalSettings(node, local, reports, agent);
    const longTimeout = { timeoutMs: CHECK_TIMEOUT_MS };
    this.#calls = {
      check: new MemberCall(
        node,
        "check_parameters",
        (next: ParameterValues) => handler.checkParameters(next),
        longTimeout,
      ),
      rules: new MemberCall(
        node,
        "check_rules",
        (rules: NamedHbaRule[]) => handler.checkRules(rules),
        longTimeout,
      ),
      altered: new MemberCall(node, "altered_settings", (_input: null) => handler.altered(), longTimeout),
      apply: new MemberCall(
        node,
        "await_config",
        (input: [version: number, names: string[]]) => handler.finishChange(...input),
        longTimeout,
      ),
    };
  }

  /** Validates the complete set of parameters on each node. A node responds with its error, or null if it accepts. */
  checkParameters(next: ParameterValues): Promise<MemberResponses<string | null>> {
    return this.#callAll(this.#calls.check, next);
  }

  /** Validates pg_hba rules on one node: this one or, on a witness, a reachable database node. */
  async checkRules(rules: readonly NamedHbaRule[]): Promise<CheckedRules> {
    if (this.local) return await this.#calls.rules.ask(this.node.id, [...rules]);

    const reachable = this.#members().find((member) => !this.reports.isLost(member.id));
    if (!reachable) {
      throw new Problem(
        "conflict",
        "The pg_hba rules cannot be validated, because no database node is reachable: start one",
      );
    }
    return await this.#calls.rules.ask(reachable.id, [...rules]);
  }

  /** Returns the values that `ALTER SYSTEM` has set on each member. */
  altered(): Promise<MemberResponses<ParameterValues>> {
    return this.#callAll(this.#calls.altered, null);
  }

  /**
   * Waits until all nodes have applied a version. Resets any `ALTER SYSTEM` value that would override one of `names`.
   */
  awaitVersion(version: number, names: readonly string[]): Promise<MemberResponses<MemberConfigJson>> {
    return this.#callAll(this.#calls.apply, [version, [...names]]);
  }

  #members(): { id: number; name: string }[] {
    return [...this.node.state(CLUSTER).members.keys()].map((id) => ({ id, name: this.node.nameOf(id) }));
  }

  /** Calls every database node. One that is known to be unreachable is listed as missing, to avoid a timeout. */
  #callAll<I, O>(call: MemberCall<I, O>, input: I): Promise<MemberResponses<O>> {
    const isUnreachable = (id: number): boolean => id !== this.node.id && this.reports.isLost(id);
    return call.callEach(this.#members(), input, isUnreachable);
  }
}

const QUERY = { timeoutMs: 5000, connection: "auxiliary" } as const;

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

/** The result of validating pg_hba rules. The catalog is null if PostgreSQL could not be queried. */
export interface CheckedRules extends Pick<HbaCheckContext, "catalog"> {
  /** Why PostgreSQL refuses them, or null. */
  readonly fault: string | null;
}

export type ParameterValues = Readonly<Record<string, string>>;

/** Handles the remote calls of `MemberSettings` on this node. */
export class LocalSettings {
  constructor(
    private readonly node: LocalNode,
    private readonly local: LocalPostgres | null,
    private readonly reports: AgentReports,
    private readonly agent: LocalAgent,
  ) {}

  /** Validates pg_hba rules, and lists the databases and roles so that the caller can look for typos. */
  async checkRules(rules: readonly NamedHbaRule[]): Promise<CheckedRules> {
    const instance = this.#instance();
    const sql = `select pg_catalog.to_json(one)::pg_catalog.text as json from (${CATALOG}) as one`;
    // The catalog only serves to find typos, and rules must be changeable while PostgreSQL is down.
    const rows = await instance.query<{ json: string }>(sql, [], QUERY).catch(
      logAtDebug("Could not list databases and roles"),
    );
    const catalogRow = rows?.[0];
    const fault = await instance.files.checkRules(rules);
    return { fault, catalog: catalogRow ? JSON.parse(catalogRow.json) : null };
  }

  /** Returns why the parameters would not work on this node; null if they would. */
  async checkParameters(next: ParameterValues): Promise<string | null> {
    const current = newestConfig(this.node.state(CLUSTER))?.parameters ?? {};
    const syntaxError = await this.#checkOffline(current, next);
    if (syntaxError !== null) return syntaxError;

    const changed = Object.entries(next).filter(([name, value]) => value !== current[name]);
    if (changed.some(([name]) => name === "shared_buffers")) {
      const memoryError = await this.#checkMemory(next);
      if (memoryError !== null) return memoryError;
    }

    const loaded = librariesOf(current).session;
    const newLibraries = librariesOf(next).session.filter((library) => !loaded.includes(library));
    return await this.#tryInSession(changed, newLibraries);
  }

  /** Returns the values that `ALTER SYSTEM` has set. */
  async altered(): Promise<ParameterValues> {
    const rows = await this.#instance().query<{ name: string; setting: string }>(ALTERED_SETTINGS, [], QUERY);
    return Object.fromEntries(rows.map(({ name, setting }) => [name, setting]));
  }

  /** Waits until a version is applied, and then resets any `ALTER SYSTEM` value that overrides one of `names`. */
  async finishChange(version: number, names: readonly string[]): Promise<MemberConfigJson> {
    const report = await this.#waitUntilApplied(version);
    const altered = names.length === 0 ? {} : await this.altered();
    const overridden = names.filter((name) => Object.hasOwn(altered, name));
    if (overridden.length === 0) return memberConfigToJson(report.config);

    const instance = this.#instance();
    for (const name of overridden) await instance.query(`alter system reset ${quoteIdentifier(name)}`, [], QUERY);
    await instance.reloadSettings();
    this.agent.settingsChanged();
    return memberConfigToJson({ version, ...await instance.status.viewConfiguration(QUERY) });
  }

  /** Returns the agent's first report that reflects a version. Throws on a timeout, or if PostgreSQL is down. */
  async #waitUntilApplied(version: number): Promise<AgentReport> {
    const { id, clock, signal } = this.node;
    const report = await pollUntil(() => {
      const latest = this.reports.report(id);
      if (!latest || latest.role === "none") throw new Error("PostgreSQL is not running on the node");

      const hasProcessedParameters = latest.config.version >= version && !latest.config.isStale;
      // Refused rules end the wait too, since they will never be applied.
      const hasProcessedRules = Math.max(latest.hbaVersion ?? 0, latest.hbaRefusedVersion ?? 0) >= version;
      return hasProcessedParameters && hasProcessedRules ? latest : null;
    }, { clock, signal, everyMs: POLL_MS, timeoutMs: APPLY_TIMEOUT_MS });
    if (report !== null) return report;
    throw new Error(
      `The node did not apply the configuration within ${APPLY_TIMEOUT_MS / 1000} s; see pgraft ctl status`,
    );
  }

  /** Has PostgreSQL's binary parse the parameters, and returns its error. This needs no running server. */
  async #checkOffline(current: ParameterValues, next: ParameterValues): Promise<string | null> {
    const { files } = this.#instance();
    const error = await files.parameters.check(new Map(Object.entries(next)));
    if (error === null) return null;

    // An error that the current parameters have too must not block every other change.
    const currentError = await files.parameters.check(new Map(Object.entries(current)));
    if (error === currentError) return null;

    // A failure to find a suggestion must not replace the actual error.
    const suggestion = await this.#suggestName(error).catch(logAtDebug("Could not look up similar parameter names"));
    return error + didYouMean(suggestion ?? null);
  }

  /** Returns an error if `shared_buffers` does not fit the machine. It may exceed this node's configured share. */
  async #checkMemory(next: ParameterValues): Promise<string | null> {
    const { config } = this.node;
    const postgresql = { ...config.postgresql, memory: null, nodesPerMachine: 1 };
    const machine = await measureMachine({ ...config, postgresql });
    const conflict = findResourceConflict({ ...machine, hasStatements: null }, next);
    return conflict?.isFatal ? `${conflict.text}; try ${conflict.setting}` : null;
  }

  /**
   * Tries values and libraries in a throwaway session, and returns the first error. The offline check cannot see the
   * catalog, which a tablespace or an encoding needs, and does not load session libraries.
   */
  async #tryInSession(values: readonly [string, string][], libraries: readonly string[]): Promise<string | null> {
    // The offline check must suffice while PostgreSQL is down, because this change may be what lets it start again.
    const isDown = this.reports.report(this.node.id)?.role === "none";
    if (isDown) return null;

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

  #instance(): Instance {
    return present(this.local, "a member with PostgreSQL").instance;
  }
}

/** The configuration version that a member has applied, and its pending parameters. */
export function memberConfigToJson(config: AgentReport["config"] | undefined): MemberConfigJson {
  const { version = 0, pendingRestart = [], pendingPrimary = [], fault = null } = config ?? {};
  return { version, pending_restart: pendingRestart, pending_on_primary: pendingPrimary, error: fault };
}
