/** How to stop a server. */
export interface ServerStopOptions {
  /** When what is left is killed. */
  readonly timeoutMs?: number;
  /** Whether the backlog of `archive_command` stays. */
  readonly skipsArchiver?: boolean;
  /** Logical walsenders to terminate. A clean shutdown would wait for their consumers, and for standbys that are down. */
  readonly ends?: readonly number[];
}
