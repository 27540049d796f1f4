import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.ResultSetMetaData;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Map;

/**
 * Runs the JDBC driver, which caches statement descriptions, while the tables change, and prints the results.
 * Arguments: URL, user, password, steps file.
 */
public class StatementCache {
  static final Map<String, PreparedStatement> prepared = new HashMap<>();

  static String query(Connection c, String sql, String value) throws SQLException {
    PreparedStatement s = prepared.get(sql);
    if (s == null) prepared.put(sql, s = c.prepareStatement(sql.replace("{}", "?")));
    if (value.startsWith("'")) s.setString(1, value.substring(1, value.length() - 1));
    else if (!value.isEmpty()) s.setInt(1, Integer.parseInt(value));
    StringBuilder output = new StringBuilder();
    try (ResultSet r = s.executeQuery()) {
      ResultSetMetaData columns = r.getMetaData();
      while (r.next()) {
        for (int i = 1; i <= columns.getColumnCount(); i++) output.append(columns.getColumnLabel(i)).append('=').append(r.getObject(i)).append(' ');
        output.append("; ");
      }
    }
    return output.toString();
  }

  public static void main(String[] args) throws Exception {
    try (Connection c = DriverManager.getConnection(args[0], args[1], args[2]);
        Connection changes = DriverManager.getConnection(args[0], args[1], args[2])) {
      for (String line : Files.readAllLines(Path.of(args[3]))) {
        if (line.startsWith("#")) continue;
        String[] step = line.split("\\|", 4);
        String action = step[0].trim(), value = step[2].trim(), sql = step[3].trim();
        for (int i = Integer.parseInt(step[1].trim()); i > 0; i--) {
          try {
            if (action.equals("ask")) System.out.println(sql + " " + query(c, sql, value));
            else (action.equals("own") ? c : changes).createStatement().execute(sql);
          } catch (SQLException e) {
            System.out.println(sql + " " + e.getSQLState() + " " + e.getMessage());
          }
        }
      }
    }
  }
}
