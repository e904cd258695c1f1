import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;

/** Reads two tables, and closes its connection with or without a commit. Arguments: PORT commit|close. */
public class Job {
    public static void main(String[] arguments) throws SQLException {
        String url = "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres";
        try (Connection db = DriverManager.getConnection(url, System.getenv("DB_USER"), System.getenv("DB_PASSWORD"))) {
            db.setAutoCommit(false);
            int customer = query(db, "SELECT customer FROM shop.orders WHERE id = ?", 1).getInt(1);
            System.out.println(query(db, "SELECT name FROM shop.customers WHERE id = ?", customer).getString(1));
            if (arguments[1].equals("commit")) {
                db.commit();
            }
        }
    }

    private static ResultSet query(Connection db, String text, int id) throws SQLException {
        PreparedStatement statement = db.prepareStatement(text);
        statement.setInt(1, id);
        ResultSet rows = statement.executeQuery();
        rows.next();
        return rows;
    }
}
