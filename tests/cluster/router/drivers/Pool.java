// A pool of JDBC sessions that check their own state. See ../sessions_test.ts.
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;

public class Pool {
  static volatile boolean stopping;

  static void run(String name, String port, String password) {
    String url = "jdbc:postgresql://127.0.0.1:" + port + "/postgres?prepareThreshold=1&loginTimeout=120&sslResponseTimeout=120000";
    try (Connection session = DriverManager.getConnection(url, "app", password)) {
      session.createStatement().execute("set app.tenant = '" + name + "'; set work_mem = '7MB'");
      session.setAutoCommit(false);
      PreparedStatement insert = session.prepareStatement(
        "insert into turns values (?, ?) returning current_setting('app.tenant') || current_setting('work_mem')");
      int turn = 0;
      while (!stopping) {
        insert.setString(1, name);
        insert.setInt(2, turn + 1);
        ResultSet state = insert.executeQuery();
        if (!state.next() || !state.getString(1).equals(name + "7MB")) throw new IllegalStateException("Other settings");
        session.commit();
        turn += 1;
        Thread.sleep(1000);
      }
      System.out.println(name + " " + turn);
    } catch (Exception error) {
      System.out.println(name + " failed: " + error + ", caused by " + error.getCause());
    }
  }

  public static void main(String[] args) throws Exception {
    for (int number = 0; number < Integer.parseInt(args[1]); number++) {
      String name = "jdbc" + number;
      new Thread(() -> run(name, args[0], args[2])).start();
    }
    System.in.readAllBytes();
    stopping = true;
  }
}
