/** What a content security policy can name. It has no syntax for IPv6 addresses, or for other characters in names. */
const NAMEABLE_ADDRESS = /^[a-z0-9-]+(\.[a-z0-9-]+)*:\d{1,5}$/i;

/**
 * Converts the members' API addresses to origins, as a browser writes them.
 *
 * @param scheme The scheme of the members' APIs.
 * @param addresses Each as `host:port`.
 */
export function browserOrigins(
  scheme: "http" | "https",
  addresses: readonly string[],
): string[] {
  return addresses.filter((address) => NAMEABLE_ADDRESS.test(address))
    .flatMap((address) => URL.parse(`${scheme}://${address}`)?.origin ?? []);
}

/**
 * Whether a page was loaded from a member. People type `localhost` for a member on loopback.
 *
 * @param origin The request's `Origin`.
 * @param members The members' origins.
 */
export function isMemberOrigin(
  origin: string,
  members: readonly string[],
): boolean {
  return members.includes(origin) ||
    members.includes(origin.replace("//localhost:", "//127.0.0.1:"));
}
