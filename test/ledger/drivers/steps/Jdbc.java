// pgJDBC, which leaves autocommit for the time of a transaction.

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;

public class Jdbc {
  static Connection db;

  static void run(String line) throws SQLException {
    var env = System.getenv();
    var url = "jdbc:postgresql://%s:%s/%s".formatted(env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"));
    var words = line.split(" ");
    switch (words[0].equals("insert") ? "insert" : line) {
      case "connect" -> db = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"));
      case "begin" -> db.setAutoCommit(false);
      case "commit", "rollback" -> {
        try {
          if (line.equals("commit")) db.commit();
          else db.rollback();
        } finally {
          db.setAutoCommit(true);
        }
      }
      case "insert" -> {
        try (var statement = db.prepareStatement("insert into " + words[1] + " (token) values (?) returning id")) {
          statement.setString(1, words[2]);
          statement.execute();
        }
      }
      default -> {
        try (var statement = db.createStatement()) {
          statement.execute(line);
        }
      }
    }
  }

  public static void main(String[] args) {
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      try {
        run(input.nextLine());
        System.out.println("ok");
      } catch (Exception error) {
        System.out.println(error instanceof SQLException sql ? "SQLException " + sql.getSQLState() : "no connection");
      }
    }
  }
}
