/**
 * Health rules for standalone routers. Their input is what each router says about itself, so a finding names the router
 * and is at most a warning: no holder of a router's token can make `ctl health` fail.
 *
 * Each token gets one finding of each kind, however many routers use it.
 *
 * @module
 */
import {
  hasTrouble,
  routerName,
  type RouterTrouble,
  type StandaloneRouterJson,
} from "../../../status/router_schemas.ts";
import { type Facts, memberOf } from "../facts.ts";
import { type Drafts, type Rule, WRITES_STOP } from "../rule.ts";
import { linkFaultsOf } from "./causes.ts";

const MAX_OTHER_ADDRESSES = 3;
const ROUTER_LOG = "sudo journalctl -u pgraft-router";

export const STANDALONE_ROUTER_RULES: readonly Rule[] = [
  { check: "sessions", cluster: checkSelfTests },
  { check: "certificates", cluster: checkCertificates },
  { check: "reachability", cluster: checkContact },
];

/** The routers of one token that have the same trouble. A finding is about the first, and mentions the others. */
interface TroubledRouters {
  readonly router: StandaloneRouterJson;
  /** Begins a title. */
  readonly name: string;
  /** Ends a text; empty if there are no others. */
  readonly others: string;
}

function* routersWith(trouble: RouterTrouble, { routers, nowMs }: Facts): Iterable<TroubledRouters> {
  const troubled = routers?.standalone.filter((router) => hasTrouble(router, trouble, nowMs)) ?? [];
  for (const [router, ...others] of Map.groupBy(troubled, ({ token }) => token).values()) {
    if (router) yield { router, name: `the router at ${routerName(router)}`, others: describeOthers(others) };
  }
}

function describeOthers(others: readonly StandaloneRouterJson[]): string {
  if (others.length === 0) return "";
  const addresses = others.slice(0, MAX_OTHER_ADDRESSES).map(({ address }) => address).join(", ");
  const more = others.length > MAX_OTHER_ADDRESSES ? " and more" : "";
  return `. Also affected, with the same token: ${addresses}${more}`;
}

/** Quotation marks show where the router's own words end. */
function quoteError({ self_test }: StandaloneRouterJson): string {
  return `"${(self_test.error ?? "").replaceAll('"', "'")}"`;
}

function logCommand({ address }: StandaloneRouterJson): string {
  return `${ROUTER_LOG}  # on ${address}`;
}

function* checkSelfTests(facts: Facts): Drafts {
  const primary = memberOf(facts, facts.primary?.id);
  const causes = primary ? [...WRITES_STOP, ...linkFaultsOf(primary)] : WRITES_STOP;
  for (const { router, name, others } of routersWith("failing", facts)) {
    yield {
      severity: "warning",
      code: "standalone_router_failing",
      subject: router.token,
      title: `clients cannot log in through ${name}`,
      text: `Its self-tests fail, and it reports that a client would get ${quoteError(router)}${others}`,
      command: logCommand(router),
      causes,
    };
  }
  for (const { router, name, others } of routersWith("intermittent", facts)) {
    yield {
      severity: "warning",
      code: "standalone_router_intermittent",
      subject: router.token,
      title: `${name} reaches the primary only intermittently`,
      text: `Its self-tests have failed on and off in the last minute, most recently with ${quoteError(router)}. ` +
        `Check the network between that host and the primary${others}`,
      command: logCommand(router),
      causes,
    };
  }
  for (const { router, name, others } of routersWith("unknown", facts)) {
    yield {
      severity: "warning",
      code: "standalone_router_untested",
      subject: router.token,
      title: `${name} does not test itself`,
      text: "Its version reports no self-tests, so it is unknown whether its clients can reach the primary. " +
        `Upgrade pgraft on that host${others}`,
      command: "pgraft ctl upgrade --check",
    };
  }
}

function* checkCertificates(facts: Facts): Drafts {
  for (const { router, name, others } of routersWith("certificate", facts)) {
    const expiresAtMs = router.certificate_expires_at_ms ?? 0;
    const hasExpired = expiresAtMs <= facts.nowMs;
    yield {
      severity: "warning",
      code: "standalone_router_certificate",
      subject: router.token,
      title: `the certificate of ${name} ${hasExpired ? "has expired" : "expires soon"}`,
      text: `The router reports that it is valid until ${new Date(expiresAtMs).toISOString()}. ` +
        "Clients that verify it cannot connect after that. " +
        `Replace the certificate and its key; no restart is required${others}`,
      command: `cp NEW_CERTIFICATE ROUTER_TLS_CERT  # on ${router.address}`,
    };
  }
}

function* checkContact(facts: Facts): Drafts {
  for (const { router, name, others } of routersWith("lost", facts)) {
    yield {
      severity: "notice",
      code: "standalone_router_lost",
      subject: router.token,
      title: `${name} has lost contact with the cluster`,
      text: "It did not stop cleanly. Its host may be down or cut off, or its token may no longer be valid. " +
        `The cluster's health says nothing about its clients${others}`,
      command: logCommand(router),
      causes: WRITES_STOP,
    };
  }
}
