// Inserts rows with JDBC and HikariCP, and prints each outcome. See ../drivers_test.ts.
import com.zaxxer.hikari.HikariDataSource;

public class Write {
  public static void main(String[] args) throws Exception {
    var pool = new HikariDataSource();
    pool.setJdbcUrl(args[1]);
    pool.setPassword(System.getenv("PGPASSWORD"));
    while (true) {
      try (var connection = pool.getConnection(); var insert = connection.prepareStatement("insert into writes values (?)")) {
        insert.setString(1, args[0]);
        insert.execute();
        System.out.println("ok");
      } catch (java.sql.SQLException error) {
        System.out.println("error " + error);
      }
      Thread.sleep(200);
    }
  }
}
