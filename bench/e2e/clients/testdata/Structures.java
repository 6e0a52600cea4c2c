// Usage: java Structures.java PORT USER <PASSWORD
//
// Prints a line for each message in INBOX as JavaMail reads it: whether its envelope has a subject,
// and its tree of parts. libraries_test.go describes the format.

import com.sun.mail.iap.Response;
import com.sun.mail.imap.IMAPFolder;
import com.sun.mail.imap.protocol.BODYSTRUCTURE;
import com.sun.mail.imap.protocol.ENVELOPE;
import com.sun.mail.imap.protocol.FetchResponse;
import java.util.Properties;
import java.util.Scanner;
import javax.mail.Folder;
import javax.mail.Session;
import javax.mail.Store;

public class Structures {
	public static void main(String[] args) throws Exception {
		Properties settings = new Properties();
		settings.put("mail.imaps.ssl.trust", "127.0.0.1");
		Store store = Session.getInstance(settings).getStore("imaps");
		store.connect("127.0.0.1", Integer.parseInt(args[0]), args[1], new Scanner(System.in).next());
		IMAPFolder inbox = (IMAPFolder) store.getFolder("INBOX");
		inbox.open(Folder.READ_ONLY);
		// JavaMail leaves out a response that it cannot parse.
		Object responses = inbox.doCommand(imap -> imap.command("FETCH 1:* (ENVELOPE BODYSTRUCTURE)", null));
		for (Response response : (Response[]) responses) {
			if (response instanceof FetchResponse fetched) {
				String subject = fetched.getItem(ENVELOPE.class).subject;
				boolean hasSubject = subject != null && !subject.isEmpty();
				System.out.println(hasSubject + " " + formatPart(fetched.getItem(BODYSTRUCTURE.class)));
			}
		}
		store.close();
	}

	static String formatPart(BODYSTRUCTURE part) {
		if (part.isNested()) {
			return "[" + formatPart(part.bodies[0]) + "]";
		}
		if (!part.isMulti()) {
			return part.size + ";";
		}
		StringBuilder text = new StringBuilder("(");
		for (BODYSTRUCTURE child : part.bodies) {
			text.append(formatPart(child));
		}
		return text + ")";
	}
}
