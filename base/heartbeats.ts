/**
 * The minimum election timeout, in heartbeats. With less, one lost packet would cause an election. Nodes also check
 * replicated timing changes against it, so all versions must agree on it.
 */
export const MIN_HEARTBEATS = 3;
