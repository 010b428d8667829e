/**
 * Decides which nodes a standalone router polls. It begins with the URLs of `--api`, and learns the members from their
 * responses. It must stop polling a removed node, which could otherwise send it routes and collect its token.
 *
 * Nodes are identified by their incarnation. The followed node is the one whose routes the router currently uses.
 *
 * @module
 */
import type { RouterMembership } from "../router_update.ts";

/** Stands for the node at a URL that has never responded. */
const UNKNOWN_INCARNATION = 0;

/** The state of a {@linkcode NodeDirectory}. */
export interface KnownNodes {
  readonly seeds: readonly string[];
  readonly membership?: RouterMembership;
}

/** The newest member list that any node has sent, and the URLs that follow from it. */
export class NodeDirectory {
  #membership: RouterMembership;
  /** The URLs of `--api` that are still in use. */
  #seeds: readonly string[];

  /** `incarnationAt` identifies the node that has responded at a URL, if any has. */
  constructor({ seeds, membership }: KnownNodes, private readonly incarnationAt: (url: string) => number | undefined) {
    this.#seeds = seeds;
    this.#membership = membership ?? { index: 0, incarnations: [], apis: [] };
  }

  get known(): KnownNodes {
    return { seeds: this.#seeds, membership: this.#membership };
  }

  /** The URLs to poll. Members advertise only host and port, so they get this protocol, such as `https:`. */
  urls(protocol: string): string[] {
    return [...this.#seeds, ...this.#membership.apis.map((api) => `${protocol}//${api}`)];
  }

  /** Whether these URLs include more than half of the database nodes, not counting read replicas. */
  isMajority(urls: readonly string[]): boolean {
    const apis = this.#membership.apis.filter((api) => !this.#membership.replicaApis?.includes(api));
    const included = apis.filter((api) => urls.some((url) => url.endsWith(`//${api}`)));
    return included.length > apis.length / 2;
  }

  /**
   * Whether a member list should replace the current one. Any node can report a removal, because the followed node may
   * be the removed one. Where the log indexes decide nothing, only the followed node is believed.
   */
  isNewer(next: RouterMembership, { isFromFollowed }: { readonly isFromFollowed: boolean }): boolean {
    // An empty list would leave no member to poll.
    if (next.apis.length === 0) return false;
    // The log indexes of different clusters can't be compared.
    if (!this.#isSameCluster(next)) return isFromFollowed;
    if (next.index === this.#membership.index) return isFromFollowed;
    return next.index > this.#membership.index;
  }

  /** Adopts a member list that {@linkcode isNewer} has accepted. */
  update(next: RouterMembership): void {
    const isMember = (incarnation: number): boolean => next.incarnations.includes(incarnation);
    const hasRemoval = this.#isSameCluster(next) && !this.#membership.incarnations.every(isMember);
    if (hasRemoval) {
      // `--api` may name the removed node differently than it advertised, so keep only URLs known to reach a member.
      this.#seeds = this.#seeds.filter((url) => isMember(this.incarnationAt(url) ?? UNKNOWN_INCARNATION));
    }
    this.#membership = next;
  }

  /** A restored cluster shares no member with the old one, and its log starts again. */
  #isSameCluster({ incarnations }: RouterMembership): boolean {
    return this.#membership.incarnations.some((incarnation) => incarnations.includes(incarnation));
  }
}
