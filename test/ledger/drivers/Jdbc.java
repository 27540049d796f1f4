// pgJDBC sends BEGIN together with the first statement.

import java.sql.DriverManager;
import java.sql.SQLException;

public class Jdbc {
  public static void main(String[] args) throws SQLException {
    var env = System.getenv();
    var url = "jdbc:postgresql://%s:%s/%s".formatted(env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"));
    var db = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"));
    db.setAutoCommit(false);
    try {
      for (var table : new String[] {"debits", "credits"}) {
        try (var statement = db.prepareStatement("insert into " + table + " (token) values (?) returning id")) {
          statement.setString(1, args[0]);
          statement.execute();
        }
      }
      db.commit();
      System.out.println("committed");
    } catch (SQLException error) {
      System.out.println(error.getClass().getSimpleName() + " " + error.getSQLState());
    }
  }
}
