/**
 * A router's self-tests, which show that its clients can reach the primary. tester.ts schedules them, history.ts judges
 * their results, and ../data_path/loop/self_test_client.ts runs one.
 *
 * The result feeds the status, the routers' probes, a metric and the web UI. It never affects a failover, a switchover,
 * a restart or an upgrade (R51 in docs/internals/rules.md).
 *
 * May import: base, pg, server/platform, server/router/data_path.
 *
 * @module
 */
