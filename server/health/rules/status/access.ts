/**
 * Health rules for authentication: pg_hba rules that exclude the routers, an exposed cluster secret, and tokens and
 * certificates that expire.
 *
 * @module
 */
import { quoteShellWord } from "../../../../base/mod.ts";
import { DAY_MS, type Facts, type MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

const EXPIRY_WARNING_DAYS = 14;
const MAX_NAMED_ROUTERS = 5;

export const ACCESS_RULES: readonly Rule[] = [
  { check: "hba", cluster: checkRouterAccess },
  { check: "hba", cluster: checkRouterAddresses },
  { check: "nodes", cluster: checkClusterSecret },
  { check: "certificates", cluster: checkTokens, member: checkCertificates },
];

function* checkRouterAccess({ unroutable }: Facts): Drafts {
  // Report one rule at a time, preferably one that a command can fix.
  const rule = unroutable.find(({ commands }) => commands.length > 0) ?? unroutable[0];
  if (!rule) return;

  yield {
    severity: "warning",
    code: "hba_routers",
    title: `routers reject the clients of pg_hba rule ${rule.name}`,
    text:
      "The rules must also allow connections from each router, with the same authentication method. Replace trust and ident with passwords; client certificates need passthrough. See docs/operate/router.md",
    command: rule.commands.join(" && ") || "pgraft ctl config hba list",
  };
}

/** Reports the routers that no rule admits at all. Their self-tests do not use the rules, and so cannot notice. */
function* checkRouterAddresses({ members }: Facts): Drafts {
  const reported = members.flatMap(({ name, routers }) =>
    (routers?.unadmitted ?? []).map((router) => ({ ...router, label: `${router.address} (${router.caller ?? name})` }))
  );
  // Every node reports a standalone router.
  const routers = [...new Map(reported.map((router) => [router.label, router])).values()];
  if (routers.length === 0) return;

  const named = routers.slice(0, MAX_NAMED_ROUTERS);
  const labels = named.map(({ label }) => label).join(", ");
  const subject = routers.length === 1 ? "the router" : "the routers";
  const commands = new Set(named.map(({ command }) => command).filter((command) => command !== null));
  const hasStandalone = routers.some(({ caller }) => caller !== null);
  yield {
    severity: "warning",
    code: "hba_router_address",
    title: `no pg_hba rule allows ${subject} at ${labels}${routers.length > named.length ? " and others" : ""}`,
    text:
      "PostgreSQL sees a router's address instead of its client's, so no client can log in through such a router. " +
      "Add a rule for that address. If you do not know a standalone router, revoke its token instead",
    command: [...commands].join(" && ") || "pgraft ctl config hba list",
    // The command of hba_routers is more precise, but covers only the nodes' routers.
    causes: hasStandalone ? [] : [{ code: "hba_no_clients" }, { code: "hba_routers" }],
  };
}

function* checkClusterSecret({ isSecretExposed }: Facts): Drafts {
  if (!isSecretExposed) return;
  yield {
    severity: "warning",
    code: "secret_exposed",
    title: "a former node may know the cluster secret",
    text: "The secret is still valid after a removal, replacement or restore. " +
      "Rotate it, and store the new one in secret_file, PGRAFT_SECRET or the chart's Secret",
    command: "pgraft ctl token secret rotate",
  };
}

function* checkTokens({ nowMs, expiringTokens }: Facts): Drafts {
  const due: string[] = [];
  for (const { name, expiresAtMs } of expiringTokens) {
    const days = (expiresAtMs - nowMs) / DAY_MS;
    if (days <= EXPIRY_WARNING_DAYS) due.push(`${name} ${describeExpiry(days)}`);
  }
  if (due.length === 0) return;

  yield {
    severity: "warning",
    code: "token_expiry",
    title: `the token ${due.join(", ")}`,
    text: "A standalone router terminates its sessions when its token expires, and other clients are rejected. " +
      `Replace and then revoke each token that expires within ${EXPIRY_WARNING_DAYS} days`,
    command: "pgraft ctl token list",
  };
}

function* checkCertificates({ name, nowMs, certificates }: MemberFacts): Drafts {
  // Both are absent until the member has been measured. Expiry is judged by its own clock.
  if (nowMs === undefined || !certificates) return;

  // Several servers may share a file.
  const distinct = new Map(
    certificates.map((certificate) => [`${certificate.path} ${certificate.expiresAtMs}`, certificate]),
  );
  for (const { server, path, expiresAtMs } of distinct.values()) {
    if (server === "router") continue;
    const days = (expiresAtMs - nowMs) / DAY_MS;
    if (days > EXPIRY_WARNING_DAYS) continue;

    const isValid = days > 0;
    const isUrgent = days < 1;
    const expires = isValid ? "expires" : "expired";
    yield {
      severity: isValid ? "warning" : "problem",
      code: isUrgent ? "certificate_expiry" : "certificate",
      title: `a certificate of ${name} ${describeExpiry(days)}`,
      text:
        "New connections fail once the certificate has expired, which can stop routers and failover. Replace the certificate and its key; no restart is required. " +
        `${path} ${expires} at ${new Date(expiresAtMs).toISOString()}`,
      command: `cp NEW_CERTIFICATE ${quoteShellWord(path)}`,
    };
  }
}

function describeExpiry(days: number): string {
  if (days <= 0) return "has expired";
  return days < 2 ? `expires in ${Math.ceil(24 * days)} h` : `expires in ${Math.floor(days)} days`;
}
