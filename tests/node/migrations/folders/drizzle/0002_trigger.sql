-- Custom SQL migration file, put your code below! --
CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END;
--> statement-breakpoint
UPDATE orders SET cents = cents + 1
