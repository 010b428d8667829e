/**
 * Assembles the input of the health rules from the replicated state, the agents' reports and the nodes' measurements.
 * It does no I/O.
 *
 * @module
 */
import { ipBytes, PEER_ADDRESSES } from "../../../base/mod.ts";
import { activeBackupJob } from "../../../pg/backup/archive/mod.ts";
import { activeUpgrade, newestConfig } from "../../../pg/cluster/mod.ts";
import { findPrimaryLinkFault, hasReachableSuccessor, type NodeCondition, remedyFor } from "../../../pg/policy/mod.ts";
import { backupJobToJson, currentBackupHealth } from "../../backup/api/status.ts";
import { ARCHIVE } from "../../backup/member.ts";
import { findUnroutableRules, type UnroutableRule } from "../../cluster_config/hba.ts";
import type { Ha } from "../../ha/ha.ts";
import type { Members } from "../../members/members.ts";
import { jobToJson } from "../../operations/routes.ts";
import { SCHEDULE } from "../../operations/schedule.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { MEMBER_TABLE } from "../../platform/state/member_table.ts";
import { listExpiringTokens, TOKENS } from "../../platform/tokens.ts";
import { lastTestOf, mergeRosters } from "../../router/roster.ts";
import { routersToJson } from "../../router/routes.ts";
import type { Routing } from "../../router/service.ts";
import { countFailoverCandidates, evidenceOf, secondSiteOf } from "../../status/fault_tolerance.ts";
import type { LastTestJson, RoutersJson } from "../../status/router_schemas.ts";
import { isNodeUnreachable, type MemberJson } from "../../status/schemas.ts";
import { withMeasurements } from "../findings/findings.ts";
import type { Examination } from "../measure/facts.ts";
import { availabilityHint } from "../rules/availability_hint.ts";
import type { Facts, MemberFacts } from "../rules/facts.ts";
import { workOf } from "../rules/planned_work.ts";
import type { ClusterView } from "../status.ts";
import type { Webhook } from "../webhook/webhook.ts";

const AWAITS_PRIMARY: readonly NodeCondition["kind"][] = ["awaits_last_wal", "awaits_promotion", "awaits_opening"];
const UNKNOWN_TEST: LastTestJson = { state: "unknown", error: null, age_ms: null };

/** Reads the components that the health rules depend on. */
export class FactCollector {
  private readonly ha: Ha;
  private readonly node: LocalNode;
  /** The last result of `#unroutableRules`, keyed by its input. */
  #unroutable: { key: string; rules: UnroutableRule[] } | null = null;

  constructor(
    private readonly members: Members,
    private readonly routing: Pick<Routing, "facts">,
    private readonly webhook: Pick<Webhook, "failure">,
    private readonly keys: () => Facts["keys"],
  ) {
    this.ha = members.ha;
    this.node = members.ha.node;
  }

  /** Returns the facts for the status rules. `measured` has the nodes' measurements by ID. */
  collect(view: ClusterView, measured: ReadonlyMap<number, Partial<Examination>>): Facts {
    const { ha, node } = this;
    const { archive } = node.state(ARCHIVE);
    const backupJob = archive && activeBackupJob(archive);
    const members = view.members.map((member) => {
      const facts = withMeasurements(this.#memberFacts(member), measured.get(member.id));
      return member.id === node.id ? { ...facts, routers: this.routing.facts() } : facts;
    });
    return {
      ...view,
      members,
      routers: mergeRouters(members, (id) => node.state(MEMBER_TABLE).get(id)?.router !== undefined),
      nowMs: Date.now(),
      nameOf: (id) => node.knownName(id) ?? node.nameOf(id),
      history: ha.state().history,
      serviceHint: view.service?.code === "writable" ? null : availabilityHint(evidenceOf(ha)),
      primaryLink: this.#primaryLink(),
      hasReachableSuccessor: hasReachableSuccessor(ha.state(), ha.reports.observations()),
      work: workOf(ha.state(), Date.now(), node.uptimeMs),
      candidates: countFailoverCandidates(ha.state(), ha.reports.observations()),
      upgrade: activeUpgrade(ha.state()),
      jobs: node.state(SCHEDULE).map(jobToJson),
      backupJob: backupJob ? backupJobToJson(backupJob) : null,
      backupProblems: currentBackupHealth(node)?.problems ?? [],
      unroutable: this.#unroutableRules(),
      keys: this.keys(),
      isSecretExposed: this.members.secret.isExposed(),
      expiringTokens: listExpiringTokens(node.state(TOKENS), Date.now()),
      webhookFailure: this.webhook.failure,
      doctor: null,
      hasUnsavedCommits: Boolean(node.providers.divergence()),
      isRemoved: node.stage === "removed",
      secondSite: secondSiteOf(ha, node.status().members),
    };
  }

  #primaryLink(): Facts["primaryLink"] {
    const state = this.ha.state();
    const observations = this.ha.reports.observations();
    const fault = findPrimaryLinkFault(state, observations);
    return fault && { ...fault, remedy: remedyFor(state, observations, fault) };
  }

  #memberFacts(member: MemberJson): MemberFacts {
    const report = this.ha.reports.report(member.id);
    const following = report?.following;
    // `unreachedMs` is how long a standby has failed to get WAL from its upstream.
    const unreachableUpstream = following && following.unreachedMs > 0 ? following.upstream : null;
    return {
      ...member,
      unreachableUpstream,
      awaitsPrimary: AWAITS_PRIMARY.some((kind) => kind === report?.trouble?.kind),
      isKeptStopped: this.ha.state().members.get(member.id)?.stopped ?? false,
      cpuWaitMs: report?.cpuWaitMs ?? 0,
      runs: this.node.state(MEMBER_TABLE).get(member.id)?.runs,
    };
  }

  /** Lists the pg_hba rules that exclude the routers. Cached, because the check is quadratic in the rules. */
  #unroutableRules(): UnroutableRule[] {
    const { node, ha } = this;
    const config = newestConfig(ha.state());
    const addresses = routerAddresses(node);
    const key = JSON.stringify([config?.version, addresses, node.config.router]);
    if (this.#unroutable?.key !== key) {
      this.#unroutable = { key, rules: findUnroutableRules(config?.hba ?? [], addresses, node.config.router) };
    }
    return this.#unroutable.rules;
  }
}

/** Combines what the nodes know first-hand of routers. */
function mergeRouters(members: readonly MemberFacts[], hasRouter: (id: number) => boolean): RoutersJson {
  return {
    nodes: members.filter((member) => !isNodeUnreachable(member)).flatMap(({ id, routers }) => {
      if (routers?.selfTest) return [{ id, self_test: lastTestOf(routers.selfTest) }];
      // A node of an older release reports nothing about its router.
      return routers === undefined && hasRouter(id) ? [{ id, self_test: UNKNOWN_TEST }] : [];
    }),
    ...mergeRosters(members.flatMap(({ routers }) => routers?.standalone ?? []), Date.now()),
  };
}

/** Returns one IP address for each router. To avoid I/O, a host name that has not been resolved yet is left out. */
function routerAddresses(node: LocalNode): string[] {
  return routersToJson(node).routers
    .map(({ host }) => ipBytes(host) ? host : PEER_ADDRESSES.lastKnown(host)[0])
    .filter((address) => address !== undefined);
}
