// pgJDBC sends BEGIN together with the first statement.

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;

public class Jdbc {
  public static void main(String[] args) {
    var env = System.getenv();
    var url = "jdbc:postgresql://%s:%s/%s".formatted(env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"));
    Connection db = null;
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      var token = input.nextLine();
      try {
        if (db == null) db = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"));
        db.setAutoCommit(false);
        for (var table : new String[] {"debits", "credits"}) {
          try (var statement = db.prepareStatement("insert into " + table + " (token) values (?) returning id")) {
            statement.setString(1, token);
            statement.execute();
          }
        }
        db.commit();
        System.out.println("committed");
      } catch (SQLException error) {
        try {
          if (db != null) db.rollback();
        } catch (SQLException closed) {
          db = null;
        }
        System.out.println(error.getClass().getSimpleName() + " " + error.getSQLState());
      }
    }
  }
}
