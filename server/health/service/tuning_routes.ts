/**
 * `GET /v1/tuning`: proposes PostgreSQL parameters for the smallest database node, and changes nothing. Values that an
 * operator has set are marked, so that `pgraft ctl config tune` can leave them alone.
 *
 * @module
 */
import { currentClusterConfig } from "../../cluster_config/versions.ts";
import type { Ha } from "../../ha/ha.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import { MemberCall, type MemberResponses } from "../../platform/member_call.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import {
  describeMachine,
  type MachineResources,
  measureMachine,
  PRELOAD,
  smallestOf,
  tuneFor,
  wasTuned,
} from "../../postgres/tuning.ts";
import { HEALTH_API } from "../schemas.ts";

/**
 * Selects the parameters that are set outside pgraft's file, as in an adopted postgresql.conf. It ignores the default
 * `shared_buffers` of 128 MB, which initdb writes there.
 */
const SET_ELSEWHERE = `
select name, pg_catalog.current_setting(name) as value
from pg_catalog.pg_settings
where name = any (pg_catalog.string_to_array($1, ' '))
  and sourcefile not like '%/pgraft_parameters.conf'
  and setting <> boot_val
  and (name, setting) <> ('shared_buffers', '16384')`;

interface Setting {
  readonly name: string;
  readonly value: string;
}

/** What one node contributes to a proposal. */
interface TuningInput {
  readonly machine: MachineResources;
  /** The result of `SET_ELSEWHERE`; null if PostgreSQL could not be queried. */
  readonly rows: Setting[] | null;
}

/** Binds the route, and registers the remote call that measures this node. */
export function tuningRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const machineCall = new MemberCall(node, "machine", (_input: null) => measureForTuning(ha));

  return bindRoutes(HEALTH_API, {
    "GET /v1/tuning": async (_input, call) => {
      const state = (await ha.confirmedFor(call)).state();
      const { version, parameters } = currentClusterConfig(state);
      const databaseNodes = node.members().filter(({ kind }) => kind === "database");
      const inputs = requireComplete(await machineCall.callEach(databaseNodes, null));

      const external = inputs.flatMap(({ rows }) => rows ?? []).map(({ name, value }) => [name, value]);
      // The values that ALTER SYSTEM has set on any node.
      const altered: Record<string, string> = {};
      for (const { answer } of (await ha.settings.altered()).answers) Object.assign(altered, answer);
      // In PostgreSQL's order of precedence, lowest first.
      const effective: Record<string, string> = { ...Object.fromEntries(external), ...parameters, ...altered };

      const isSetByOperator = (name: string): boolean => {
        if (!(name in effective)) return false;
        // The proposed libraries include the operator's, so that proposal overrides nothing.
        if (name === PRELOAD) return false;
        // Tuning writes only the cluster configuration, and never uses ALTER SYSTEM.
        if (name in altered) return true;
        return !wasTuned(name, state.configs);
      };
      const machine = smallestOf(inputs.map((input) => input.machine));
      return {
        version,
        smallest_node: describeMachine(machine),
        parameters: tuneFor(machine, effective).map((proposal) => ({
          ...proposal,
          current: effective[proposal.name] ?? null,
          by_operator: isSetByOperator(proposal.name),
        })),
      };
    },
  });
}

async function measureForTuning(ha: Ha): Promise<TuningInput> {
  const machine = await measureMachine(ha.node.config, ha.local?.binaries);
  const names = ["max_connections", ...tuneFor(machine, {}).map(({ name }) => name)].join(" ");
  // No error may fail the request: PostgreSQL may be down for lack of memory, which tuning would fix.
  const rows = await ha.inspect((query) => query<Setting>(SET_ELSEWHERE, [names]))
    .catch(logAtDebug("Could not read PostgreSQL parameters for tuning"));
  return { machine, rows: rows ?? null };
}

/** Throws unless every machine was measured, and at least one PostgreSQL responded. */
function requireComplete({ answers, missing }: MemberResponses<TuningInput>): TuningInput[] {
  const inputs = answers.map(({ answer }) => answer);
  // A node that is missing could be the smallest one.
  const hasAllMachines = missing.length === 0;
  const hasSettings = inputs.some(({ rows }) => rows !== null);
  if (hasAllMachines && hasSettings) return inputs;

  const reason = missing[0]?.reason ?? "PostgreSQL is not responding on any node";
  throw new Problem("conflict", `Tuning requires hardware information from every database node. ${reason}`);
}
