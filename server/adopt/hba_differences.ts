/**
 * Lists how an adoption changes who may log in. The source's pg_hba rules are carried over, but pgraft's own come
 * before them, and some mean something else on another machine. See `differences.ts`.
 *
 * @module
 */
import { importHba } from "../compat/import.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import { carryRules, findSuperuserRule, overridesHba } from "./carry_over.ts";
import type { Comparison, Difference } from "./comparison.ts";
import type { AdoptionRequest, InspectedMember } from "./request.ts";

const PGRAFT_RULES: Difference = {
  name: "hba.pgraft",
  before: "",
  after: "rules for the pgraft_… roles, placed first",
  risk: null,
};
/** The authentication methods whose effect for the superuser pgraft's own rule preserves. */
const PRESERVED_METHODS = ["peer", "ident", "trust"];

/** Compares the primary's rules before and after the adoption. */
export function listRuleDifferences(comparison: Comparison): Difference[] {
  const { source, server, config, overrides } = comparison;
  const sourceRules = importHba(server.hba, server.ident).settings;
  // Rules from the command line are what the operator has asked for, so they are shown but are not a risk.
  if (overridesHba(overrides)) {
    const before = Object.values(sourceRules).map(redactRule).join(" | ");
    const after = config.postgresql.hba.map(({ rule }) => redactRule(rule)).join(" | ");
    return [PGRAFT_RULES, { name: "hba", before, after, risk: null }];
  }

  const differences = [PGRAFT_RULES, superuserDifference(comparison)];
  if (source === "remote") differences.push(...movedRuleDifferences(sourceRules));
  return differences;
}

/** Describes how the superuser logs in on the Unix socket, where pgraft's rule shadows the source's. */
function superuserDifference({ server, config }: Comparison): Difference {
  const { postgresql } = config;
  const shadowed = findSuperuserRule(server);
  // A rule that only may match the superuser has no known method, and so counts as a risk.
  const isPreserved = shadowed === null || PRESERVED_METHODS.some((method) => method === shadowed.method);
  return {
    name: "hba.superuser",
    before: redactRule(shadowed?.text ?? ""),
    after: shadowed?.method === "trust"
      ? `every OS user can connect as ${postgresql.superuser} over the Unix socket until you remove the rule named ` +
        "trusted"
      : `OS users ${postgresql.osUser} and root can connect as ${postgresql.superuser} over the Unix socket without ` +
        "a password",
    risk: isPreserved
      ? null
      : `other OS users will not be able to connect as ${postgresql.superuser} over the Unix socket`,
  };
}

/** Lists the rules of a remote source that will admit other clients on the members. */
function movedRuleDifferences(sourceRules: SettingTexts): Difference[] {
  return Object.entries(sourceRules).filter(([, rule]) => dependsOnMachine(rule)).map(([name, rule]) => ({
    name: name.replace("postgresql.", ""),
    before: `${redactRule(rule)}, on the source server`,
    after: "the same rule, on every node",
    risk: "the rule will match the local users or networks of the new hosts",
  }));
}

/** Lists the standbys whose pg_hba rules differ from the primary's, which will replace them. */
export function standbyRuleDifferences(
  primary: InspectedMember,
  members: readonly InspectedMember[],
  request: AdoptionRequest,
): Difference[] {
  const { overrides } = request;
  if (overridesHba(overrides)) return [];

  const rulesOf = ({ server }: InspectedMember): string =>
    Object.values(carryRules(server, overrides).settings).join(" | ");
  const differing = members.filter((member) => rulesOf(member) !== rulesOf(primary));
  return differing.map(({ name }) => ({
    name: `hba.${name}`,
    before: `the rules of ${name}`,
    after: `the rules of ${primary.name}`,
    risk: "different clients may be allowed to connect to that node",
  }));
}

/** Whether a rule admits different clients on another machine: it uses samehost or samenet, or trusts local users. */
function dependsOnMachine(rule: string): boolean {
  // The lines of pg_ident.conf are stored among the rules, with this prefix.
  if (rule.startsWith("map ")) return false;
  const namesOwnNetwork = / same(?:host|net) /.test(rule);
  // For example `local all all trust`, or `host all all 127.0.0.1/32 trust`.
  const trustsLocalUsers = /^(?:local|\w+ \S+ \S+ (?:127\.|::1|localhost)).* trust$/.test(rule);
  return namesOwnNetwork || trustsLocalUsers;
}

/** Truncates a pg_hba rule at an LDAP or RADIUS secret. */
function redactRule(rule: string): string {
  return rule.replace(/((?:ldapbindpasswd|radiussecrets)"?=).*/i, "$1…");
}
