/**
 * Name constraints (RFC 5280, 4.2.1.10) limit the hosts for which the cluster's CA may sign. Every node has the CA's
 * key, so without them a compromised node could impersonate any host to a client that trusts the CA.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import type { X509Certificate } from "node:crypto";
import { ipBytes } from "../../../base/mod.ts";
import { isInNetwork, netmaskOf } from "../../../pg/protocol/mod.ts";
import { der, DER_TAG, derContent, derElements, sequence } from "./der.ts";
import { extensionOf } from "./x509.ts";

/** Encodes a domain, an IP address, or a network such as `10.0.0.0/24`. */
export function encodeNameConstraint(constraint: string): Buffer {
  const [host = "", length] = constraint.split("/");
  const ip = ipBytes(host);
  if (!ip) return sequence(der(DER_TAG.dnsName, Buffer.from(host)));
  // An address without a prefix length stands for that single host.
  const prefixBits = length === undefined ? 8 * ip.length : Number(length);
  const mask = netmaskOf(ip.length, prefixBits);
  const network = ip.map((byte, index) => byte & (mask[index] ?? 0));
  return sequence(der(DER_TAG.ipAddress, network, mask));
}

/** Describes a host that the CA's name constraints exclude; null if there is none. */
export function checkNameConstraints(
  { certificate }: { readonly certificate: X509Certificate },
  hosts: readonly string[],
): string | null {
  const allConstraints = nameConstraintsOf(certificate);
  const excluded = hosts.find((host) => {
    const kind = ipBytes(host) ? DER_TAG.ipAddress : DER_TAG.dnsName;
    const constraints = allConstraints.filter(([tag]) => tag === kind).map(derContent);
    // Names and addresses are constrained separately. A kind without any constraint is unrestricted.
    return constraints.length > 0 && !constraints.some((constraint) => isWithin(host, constraint));
  });
  if (excluded === undefined) return null;
  return `The cluster CA is not permitted to issue a certificate for ${excluded}. Use an address within the networks ` +
    "and domains specified for the first node, or see docs/operate/certificates.md";
}

/** Returns a CA's encoded name constraints: the domains and networks that it may sign for. */
function nameConstraintsOf(certificate: X509Certificate): Buffer[] {
  const permitted = derElements(extensionOf(certificate, "nameConstraints")).find(([tag]) => tag === DER_TAG.permitted);
  // Each entry is a GeneralSubtree, whose first element is the domain or network.
  return derElements(permitted).map((subtree) => derElements(subtree)[0]).filter((base) => base !== undefined);
}

/** Whether a host satisfies a name constraint: a domain, or an address followed by its netmask. */
function isWithin(host: string, constraint: Buffer): boolean {
  const ip = ipBytes(host);
  if (!ip) {
    const domain = constraint.toString().replace(/^\./, "");
    return host === domain || host.endsWith(`.${domain}`);
  }
  const half = constraint.length / 2;
  return isInNetwork(ip, constraint.subarray(0, half), constraint.subarray(half));
}
